"""The storage engine of one tablet: its stores, write path, scans, maintenance and its scheduler."""
