"""What the change streams of a cluster's table and of an embedded tablet share. Opens nothing."""
