"""The seeds whose cluster is a group of nodes: programs that each embed a master and a tablet server."""
