"""Directories, file names, protobuf containers and metadata files of a Kudu server. Opens files, never sockets.

`Disk` is what logs, tablets and replicas write through. It is loaded when first used.
"""
lazy from kudu_storage._native.base import Disk
lazy from kudu_storage.fs.file_system import format_file_system
lazy from kudu_storage.fs.roots import server_roots

__all__ = ["Disk", "format_file_system", "server_roots"]
