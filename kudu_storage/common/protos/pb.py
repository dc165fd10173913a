"""Kudu's protobuf message classes by their names, without the package: `pb.CreateTableRequestPB`.

A class is created when it is first used, so an annotation costs nothing at run time. The build writes this module's
type stub (stub_generator.py), with which mypy checks every field. Name a nested message in annotations only: not
every protobuf runtime makes it an attribute of its parent. Thread-safe.
"""

lazy from google.protobuf.message import Message

from kudu_storage.common.protos import full_message_name, message_class


def __getattr__(name: str) -> type[Message]:
    # Importers and debuggers probe for names such as __path__, which must not load the descriptors.
    full_name = full_message_name(name) if name[:1].isupper() else None
    if full_name is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    found = globals()[name] = message_class(full_name)
    return found
