"""Directories, file names, protobuf containers and metadata files of a Kudu server. Opens files, never sockets.

`Disk` is what logs, tablets and replicas write through. It is loaded when first used.
"""
lazy from kudu_storage._native.base import Disk

__all__ = ["Disk"]
