"""The tablet server: many replicated tablets behind Kudu's services."""
