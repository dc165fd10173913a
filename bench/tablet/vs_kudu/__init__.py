"""An embedded tablet against the real Kudu."""
