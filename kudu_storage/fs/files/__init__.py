"""Single files of a server: their names, protobuf containers, and how they are written. Block stores stand on these."""
