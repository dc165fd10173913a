"""`Node`: a master and a tablet server inside the user's program (docs/internals/node.md)."""
