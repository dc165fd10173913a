"""Prepares small files so that a full disk cannot refuse later writes to them. No call changes a file's content."""

cdef extern from * nogil:
    """
    #include <fcntl.h>
    #include <linux/fs.h>
    #include <linux/magic.h>
    #include <sys/ioctl.h>
    #include <sys/vfs.h>
    static int kudu_is_on_btrfs(int fd) {
        struct statfs found;
        return fstatfs(fd, &found) == 0 && (unsigned int) found.f_type == BTRFS_SUPER_MAGIC;
    }
    """
    bint kudu_is_on_btrfs(int fd)
    int ioctl(int fd, unsigned long request, ...)
    const unsigned long FS_IOC_GETFLAGS, FS_IOC_SETFLAGS
    enum: FS_NOCOW_FL


def is_on_btrfs(int fd):
    return kudu_is_on_btrfs(fd)


def write_in_place(int fd):
    cdef int flags = 0
    if not kudu_is_on_btrfs(fd):
        return True
    with nogil:
        if ioctl(fd, FS_IOC_GETFLAGS, &flags) == 0 and not flags & FS_NOCOW_FL:
            flags |= FS_NOCOW_FL
            ioctl(fd, FS_IOC_SETFLAGS, &flags)
            ioctl(fd, FS_IOC_GETFLAGS, &flags)      # btrfs may ignore the flag without an error.
    return bool(flags & FS_NOCOW_FL)


def reserve(int fd, int64_t offset, int64_t size_bytes):
    with nogil:
        fallocate(fd, FALLOC_FL_KEEP_SIZE, offset, size_bytes)
