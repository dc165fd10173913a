"""Works out a tablet's rows from the pages and the log entries that can still be read."""
