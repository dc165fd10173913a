from kudu_storage._native.base.disk import Disk

class InheritingDisk(Disk):
    """Its new files get this owner, mode and access control list. Where they cannot, they get fewer rights."""

    def __init__(self, user: int, group: int, mode: int, acl: bytes) -> None: ...
