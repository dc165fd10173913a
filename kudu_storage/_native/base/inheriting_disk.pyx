"""A disk whose new files get the owner and the permissions of a model, so that all who may write that may write them too."""

cdef extern from "<fcntl.h>":
    enum: O_NOFOLLOW

cdef extern from "<unistd.h>" nogil:
    int lchown(const char* path, unsigned int user, unsigned int group)

cdef extern from "<sys/xattr.h>" nogil:
    int fsetxattr(int fd, const char* name, const void* value, size_t size, int flags)

cdef struct Model:
    unsigned int user
    unsigned int group
    unsigned int mode
    const char* acl         # owned by the disk
    size_t acl_bytes

cdef DiskOps INHERITING


cdef int _open_inheriting(void* context, const char* path, int flags) noexcept nogil:
    cdef const Model* model = <const Model*> context
    cdef unsigned int mode = model.mode
    cdef int fd
    if geteuid() != model.user:
        flags |= O_NOFOLLOW         # The owner must not be able to point another user at a file of its choice.
    if not flags & O_CREAT:
        return REAL.open(NULL, path, flags)
    fd = REAL.open(NULL, path, flags | O_EXCL)
    if fd == -EEXIST and not flags & O_EXCL:
        return REAL.open(NULL, path, flags & ~O_CREAT)
    if fd >= 0:
        if fchown(fd, model.user if geteuid() == 0 else <unsigned int> -1, model.group) != 0:
            mode &= 0o707 | (mode & 7) << 3         # The file's group is another one, which gets no more than others.
        fchmod(fd, mode)
        if model.acl_bytes and mode == model.mode:
            fsetxattr(fd, b"system.posix_acl_access", model.acl, model.acl_bytes, 0)
    return fd


cdef int _make_dir_inheriting(void* context, const char* path) noexcept nogil:
    cdef const Model* model = <const Model*> context
    cdef int status = REAL.make_dir(NULL, path)
    if status == 0 and model.user and geteuid() == 0 and lchown(path, model.user, model.group) != 0:
        pass        # Some file systems have no owners.
    return status


memcpy(&INHERITING, &REAL, sizeof(DiskOps))
INHERITING.open = _open_inheriting
INHERITING.make_dir = _make_dir_inheriting


cdef class InheritingDisk(Disk):
    cdef Model model
    cdef bytes acl

    def __cinit__(self, unsigned int user, unsigned int group, unsigned int mode, bytes acl not None):
        self.acl = acl
        self.model = Model(user, group, mode & 0o666, <const char*> acl, len(acl))
        self.ops, self.context = &INHERITING, &self.model
