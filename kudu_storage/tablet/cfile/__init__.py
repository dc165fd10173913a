"""Column files (CFiles): a rowset's columns, indexes, bloom filters and deltas, each in a block of a block store.

The hot paths are native (kudu_storage._native.cfile); this package connects them to block stores and to the tools. It
sees a file as a byte range of a descriptor, and kudu_storage.fs manages the blocks. The layout is in
docs/formats/cfile.md.
"""
