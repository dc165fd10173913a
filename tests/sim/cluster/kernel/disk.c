/* Simulated disks: directories of real files, with a sync latency, a limited space, I/O errors and an undo journal.
 *
 * Nothing is really synced. Instead, the journal says how to undo each change, and which changes a sync has made
 * durable. power_loss.py takes back a part of the others.
 */
#include "kernel.h"

#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/uio.h>

enum { DISKS_MAX = 128, BLOCK_BYTES = 4096, SECTOR_BYTES = 512 };
#define CAPACITY_BYTES (INT64_C(16) << 30)
#define JOURNAL_BYTES (INT64_C(64) << 20)

/* The same names and numbers as in disk_journal.py. */
typedef enum { CHANGED = 1, SYNCED, CREATED, REMOVED, REMOVED_DIRECTORY, RENAMED, SYNCED_DIRECTORY } Change;

/* A journal entry. The old bytes of a change follow it, without their trailing zeros; or one or two paths do. */
typedef struct {
    int64_t change, at_ns;
    int64_t inode;          /* for REMOVED and RENAMED: the number of the hard link that keeps the old file, or 0 */
    int64_t offset, size, old_file_size, thread, payload_size;
} Entry;

typedef struct {
    char path[256];
    size_t path_length;
    int64_t free_bytes, sync_ns, journal_end, kept_count;
    int64_t journal_begin;  /* the bytes of entries that were discarded before the journal's first */
    int error;
    int countdown;          /* see sim_wait_for_names() */
    char *journal;
} Disk;

typedef struct {
    uint64_t random;
    int count;
    Disk disks[DISKS_MAX];
    char journals[DISKS_MAX][JOURNAL_BYTES];
} Disks;

static Disks *all;

void disk_begin(uint64_t seed) {
    all = shared_memory(sizeof(Disks));
    all->random = seed;
}

static Disk *disk_at(const char *path) {
    for (int i = 0; IS_SIMULATED && i < all->count; i++) {
        Disk *disk = &all->disks[i];
        if (strncmp(path, disk->path, disk->path_length) == 0 && strchr("/", path[disk->path_length]))
            return disk;
    }
    return NULL;
}

static Disk *disk_of(int fd) {
    return kind_of(fd) == DISK_FILE ? &all->disks[descriptors[fd].index] : NULL;
}

/* -- the journal --------------------------------------------------------------------------------------------------- */
static void restart_journal(Disk *disk) {
    disk->journal_begin += disk->journal_end;
    disk->journal_end = 0;
}

/* Returns where the payload of the next entry goes. A full journal starts again, as if the disk had caught up. */
static char *reserve(Disk *disk, int64_t payload_size) {
    if ((int64_t)sizeof(Entry) + payload_size > JOURNAL_BYTES)
        panic("a change to a file is larger than the journal");
    if (disk->journal_end + (int64_t)sizeof(Entry) + payload_size > JOURNAL_BYTES)
        restart_journal(disk);
    return disk->journal + disk->journal_end + sizeof(Entry);
}

static void record(Disk *disk, Entry entry) {
    entry.at_ns = kernel->now_ns;
    entry.thread = self;
    memcpy(reserve(disk, entry.payload_size) - sizeof entry, &entry, sizeof entry);
    disk->journal_end += (int64_t)sizeof entry + entry.payload_size;
}

/* The thread that ends a countdown stands still for long enough that the waiter acts before the next change. */
static void count_down(Disk *disk) {
    if (disk->countdown && --disk->countdown == 0 && wake(key_in(NONE, disk), THREADS_MAX))
        sleep_for(kernel->stall_ns_max + MS);
}

static void record_names(Disk *disk, Change change, int64_t kept, const char *path, const char *new_path) {
    int size = sprintf(reserve(disk, 2 * PATH_MAX), "%s%c%s", path, 0, new_path);
    record(disk, (Entry){.change = change, .inode = kept, .payload_size = size});
    count_down(disk);
    count_step();
}

/* Before `size` bytes at `offset` change. Returns the blocks that the file takes. */
static int64_t record_change(Disk *disk, int fd, int64_t offset, int64_t size) {
    struct stat status;
    fstat(fd, &status);
    int64_t old_size = MAX(0, MIN(size, status.st_size - offset));
    if (old_size > BLOCK_BYTES) {       /* most of a preallocated file or an index is a hole */
        off_t position = lseek(fd, 0, SEEK_CUR), data_end = offset;
        for (off_t data; (data = lseek(fd, data_end, SEEK_DATA)) >= 0 && data < offset + old_size;)
            data_end = lseek(fd, data, SEEK_HOLE);
        lseek(fd, position, SEEK_SET);
        old_size = MIN(old_size, data_end - offset);
    }
    char *old = reserve(disk, old_size);
    if (old_size && REAL(pread64)(fd, old, (size_t)old_size, offset) != old_size)
        panic("cannot read what a write replaces");
    while (old_size && !old[old_size - 1])
        old_size--;
    record(disk, (Entry){CHANGED, 0, (int64_t)status.st_ino, offset, size, status.st_size, 0, old_size});
    return status.st_blocks;
}

/* Keeps a file that is about to lose its name, and returns the number of its new link. The journal does not know
 * when a socket was bound, so it cannot bring one back. */
static int64_t keep(Disk *disk, const char *path) {
    struct stat status;
    char kept[PATH_MAX];
    if (lstat(path, &status) || S_ISDIR(status.st_mode) || S_ISSOCK(status.st_mode))
        return 0;
    snprintf(kept, sizeof kept, "%s.removed/%ld", disk->path, (long)++disk->kept_count);
    if (REAL(link)(path, kept))
        panic("cannot keep a removed file");
    disk->free_bytes += status.st_blocks * 512;
    return disk->kept_count;
}

/* -- contents ------------------------------------------------------------------------------------------------------ */
static int64_t size_of(int fd) {
    struct stat status;
    fstat(fd, &status);
    return status.st_size;
}

static void charge(Disk *disk, int fd, int64_t old_blocks) {
    struct stat status;
    int saved_errno = errno;
    fstat(fd, &status);
    disk->free_bytes -= (status.st_blocks - old_blocks) * 512;
    errno = saved_errno;
}

/* The size that a file can grow to. Writes into its holes always succeed. */
static int64_t size_limit(Disk *disk, int fd) {
    return (size_of(fd) + BLOCK_BYTES - 1 + MAX(0, disk->free_bytes)) / BLOCK_BYTES * BLOCK_BYTES;
}

EXPORT ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset) {
    count_io_call();
    Disk *disk = disk_of(fd);
    if (!disk || !size)
        return REAL(pwrite64)(fd, data, size, offset);
    if (disk->error)
        return FAIL(disk->error);
    int64_t fitting = (int64_t)size <= disk->free_bytes ? (int64_t)size : MIN((int64_t)size, size_limit(disk, fd) - offset);
    if (fitting <= 0)
        return FAIL(ENOSPC);
    int64_t old_blocks = record_change(disk, fd, offset, fitting);
    ssize_t written = REAL(pwrite64)(fd, data, (size_t)fitting, offset);
    charge(disk, fd, old_blocks);
    if (written > SECTOR_BYTES && wake(key_in(NONE, &disk->journal), THREADS_MAX))      /* see sim_wait_for_write() */
        sleep_for(kernel->stall_ns_max + MS);
    count_step();
    return written;
}

EXPORT ssize_t pwritev64(int fd, const struct iovec *parts, int count, off64_t offset) {
    count_io_call();
    if (!disk_of(fd))
        return REAL(pwritev64)(fd, parts, count, offset);
    size_t size = 0;
    for (int i = 0; i < count; i++)
        size += parts[i].iov_len;
    char *joined = malloc(size + 1), *end = joined;
    for (int i = 0; i < count; i++)
        end = mempcpy(end, parts[i].iov_base, parts[i].iov_len);
    ssize_t written = pwrite64(fd, joined, size, offset);
    free(joined);
    return written;
}

ssize_t disk_write(int fd, const void *data, size_t size) {
    off_t offset = fcntl(fd, F_GETFL) & O_APPEND ? size_of(fd) : lseek(fd, 0, SEEK_CUR);
    ssize_t written = pwrite64(fd, data, size, offset);
    if (written > 0)
        lseek(fd, offset + written, SEEK_SET);
    return written;
}

EXPORT ssize_t pread64(int fd, void *buffer, size_t size, off64_t offset) {
    count_io_call();
    Disk *disk = disk_of(fd);
    return disk && disk->error ? FAIL(disk->error) : REAL(pread64)(fd, buffer, size, offset);
}

/* Whether a page is cached must not depend on the machine's file system. */
EXPORT ssize_t preadv64v2(int fd, const struct iovec *parts, int count, off64_t offset, int flags) {
    count_io_call();
    Disk *disk = disk_of(fd);
    if (disk && disk->error)
        return FAIL(disk->error);
    if (IS_SIMULATED && flags & RWF_NOWAIT && next_random(&all->random) % 4 == 0)
        return FAIL(EAGAIN);
    return REAL(preadv64v2)(fd, parts, count, offset, IS_SIMULATED ? flags & ~RWF_NOWAIT : flags);
}

EXPORT int ftruncate64(int fd, off64_t size) {
    count_io_call();
    Disk *disk = disk_of(fd);
    if (!disk)
        return REAL(ftruncate64)(fd, size);
    if (disk->error)
        return FAIL(disk->error);
    int64_t old_blocks = record_change(disk, fd, size, MAX(0, size_of(fd) - size));
    int status = REAL(ftruncate64)(fd, size);
    charge(disk, fd, old_blocks);
    return status;
}

EXPORT int fallocate64(int fd, int mode, off64_t offset, off64_t size) {
    count_io_call();
    Disk *disk = disk_of(fd);
    if (!disk)
        return REAL(fallocate64)(fd, mode, offset, size);
    bool frees = mode & FALLOC_FL_PUNCH_HOLE;
    if (disk->error || (!frees && offset + size > size_limit(disk, fd)))
        return FAIL(disk->error ?: ENOSPC);
    int64_t old_blocks = record_change(disk, fd, offset, frees ? size : 0);
    int status = REAL(fallocate64)(fd, mode, offset, size);
    charge(disk, fd, old_blocks);
    return status;
}

/* The entry comes last: a power loss during the sync may still take the changes back. */
EXPORT int fsync(int fd) {
    count_io_call();
    Disk *disk = disk_of(fd);
    if (!disk)
        return IS_SIMULATED ? 0 : REAL(fsync)(fd);
    struct stat status;
    fstat(fd, &status);
    int64_t began_ns = kernel->now_ns;
    sleep_for(random_between(&all->random, disk->sync_ns / 2, disk->sync_ns));
    if (disk->error)
        return FAIL(disk->error);
    record(disk, (Entry){.change = S_ISDIR(status.st_mode) ? SYNCED_DIRECTORY : SYNCED, .inode = (int64_t)status.st_ino,
                         .offset = began_ns});
    if (S_ISDIR(status.st_mode))
        count_down(disk);
    count_step();
    return 0;
}

EXPORT int fdatasync(int fd) {
    return IS_SIMULATED ? fsync(fd) : REAL(fdatasync)(fd);
}

/* -- names --------------------------------------------------------------------------------------------------------- */
static int open_on(Disk *disk, const char *path, int flags, mode_t mode) {
    bool is_new = flags & O_CREAT && access(path, F_OK);
    if (disk->error || (is_new && disk->free_bytes <= 0))
        return FAIL(disk->error ?: ENOSPC);
    int readable = (flags & O_ACCMODE) == O_WRONLY ? (flags & ~O_ACCMODE) | O_RDWR : flags;      /* for the journal */
    int fd = REAL(open64)(path, readable & ~O_TRUNC, mode);
    if (fd < 0)
        return fd;
    if (fd >= DESCRIPTORS_MAX)
        panic("too many descriptors");
    descriptors[fd] = (Descriptor){.kind = DISK_FILE, .index = (int)(disk - all->disks)};
    if (is_new)
        record_names(disk, CREATED, 0, path, "");
    else if (flags & O_TRUNC)
        ftruncate64(fd, 0);
    return fd;
}

EXPORT int open64(const char *path, int flags, ...) {
    count_io_call();
    va_list arguments;
    va_start(arguments, flags);
    mode_t mode = va_arg(arguments, mode_t);
    va_end(arguments);
    Disk *disk = disk_at(path);
    return disk ? open_on(disk, path, flags, mode) : REAL(open64)(path, flags, mode);
}

EXPORT int __open64_2(const char *path, int flags) {
    return open64(path, flags, 0);
}

EXPORT int mkdir(const char *path, mode_t mode) {
    Disk *disk = disk_at(path);
    if (disk && (disk->error || (disk->free_bytes <= 0 && access(path, F_OK))))
        return FAIL(disk->error ?: ENOSPC);
    int status = REAL(mkdir)(path, mode);
    if (disk && status == 0)
        record_names(disk, CREATED, 0, path, "");
    return status;
}

EXPORT int linkat(int old_directory, const char *old_path, int directory, const char *path, int flags) {
    Disk *disk = disk_at(path);
    if (disk && disk->error)
        return FAIL(disk->error);
    int status = REAL(linkat)(old_directory, old_path, directory, path, flags);
    if (disk && status == 0)
        record_names(disk, CREATED, 0, path, "");
    return status;
}

EXPORT int link(const char *old_path, const char *path) {
    return linkat(AT_FDCWD, old_path, AT_FDCWD, path, 0);
}

EXPORT int rmdir(const char *path) {
    Disk *disk = disk_at(path);
    if (disk && disk->error)
        return FAIL(disk->error);
    int status = REAL(rmdir)(path);
    if (disk && status == 0)
        record_names(disk, REMOVED_DIRECTORY, 0, path, "");
    return status;
}

EXPORT int unlink(const char *path) {
    Disk *disk = disk_at(path);
    if (disk && disk->error)
        return FAIL(disk->error);
    int64_t kept = disk ? keep(disk, path) : 0;
    int status = REAL(unlink)(path);
    if (disk && status == 0)
        record_names(disk, REMOVED, kept, path, "");
    return status;
}

/* shutil.rmtree() removes names relative to a descriptor. */
EXPORT int unlinkat(int directory, const char *name, int flags) {
    if (!IS_SIMULATED || directory == AT_FDCWD)
        return REAL(unlinkat)(directory, name, flags);
    char descriptor[32], path[PATH_MAX];
    snprintf(descriptor, sizeof descriptor, "/proc/self/fd/%d", directory);
    ssize_t length = readlink(descriptor, path, sizeof path - 1);
    if (length < 0)
        return -1;
    snprintf(path + length, sizeof path - (size_t)length, "/%s", name);
    return flags & AT_REMOVEDIR ? rmdir(path) : unlink(path);
}

EXPORT int rename(const char *path, const char *new_path) {
    Disk *disk = disk_at(path);
    if (disk && (disk->error || disk != disk_at(new_path)))
        return FAIL(disk->error ?: EXDEV);
    int64_t kept = disk && access(path, F_OK) == 0 ? keep(disk, new_path) : 0;
    int status = REAL(rename)(path, new_path);
    if (disk && status == 0)
        record_names(disk, RENAMED, kept, path, new_path);
    return status;
}

EXPORT int statvfs64(const char *path, struct statvfs64 *status) {
    Disk *disk = disk_at(path);
    if (!disk)
        return REAL(statvfs64)(path, status);
    fsblkcnt64_t free_blocks = (fsblkcnt64_t)MAX(0, disk->free_bytes) / BLOCK_BYTES;
    *status = (struct statvfs64){.f_bsize = BLOCK_BYTES, .f_frsize = BLOCK_BYTES, .f_blocks = CAPACITY_BYTES / BLOCK_BYTES,
                                 .f_bfree = free_blocks, .f_bavail = free_blocks, .f_namemax = NAME_MAX};
    return disk->error ? FAIL(disk->error) : 0;
}

/* -- the interface ------------------------------------------------------------------------------------------------- */
/* The directory must exist, and so must one beside it whose name ends in ".removed". */
EXPORT int sim_add_disk(const char *path) {
    if (all->count == DISKS_MAX || strlen(path) >= sizeof all->disks->path)
        panic("too many disks, or too long a path");
    Disk *disk = &all->disks[all->count];
    *disk = (Disk){.path_length = strlen(path), .free_bytes = CAPACITY_BYTES, .journal = all->journals[all->count]};
    strcpy(disk->path, path);
    return all->count++;
}

EXPORT int64_t sim_free_bytes(int disk) {
    return all->disks[disk].free_bytes;
}

EXPORT void sim_set_free_bytes(int disk, int64_t free_bytes) {
    all->disks[disk].free_bytes = free_bytes;
}

EXPORT void sim_set_sync_time(int disk, int64_t sync_ns) {
    all->disks[disk].sync_ns = sync_ns;
}

/* Every call on the disk fails with this errno, until it is set to 0. */
EXPORT void sim_set_disk_error(int disk, int error) {
    all->disks[disk].error = error;
}

/* Waits until names on the disk have been changed or synced so many times. False after the timeout. */
EXPORT bool sim_wait_for_names(int disk, int count, int64_t timeout_ns) {
    all->disks[disk].countdown = count;
    return wait_for(key_in(NONE, &all->disks[disk]), kernel->now_ns + timeout_ns);
}

/* Waits for a write of several sectors, and returns before its thread can sync it. False after the timeout. */
EXPORT bool sim_wait_for_write(int disk, int64_t timeout_ns) {
    return wait_for(key_in(NONE, &all->disks[disk].journal), kernel->now_ns + timeout_ns);
}

EXPORT const char *sim_journal(int disk) {
    return all->disks[disk].journal;
}

/* The position of the journal's first byte among all that were ever recorded. */
EXPORT int64_t sim_journal_begin(int disk) {
    return all->disks[disk].journal_begin;
}

EXPORT int64_t sim_journal_size(int disk) {
    return all->disks[disk].journal_end;
}

EXPORT void sim_restart_journal(int disk) {
    restart_journal(&all->disks[disk]);
}

/* -1 if the path is on no simulated disk. */
EXPORT int sim_disk_at(const char *path) {
    Disk *disk = disk_at(path);
    return disk ? (int)(disk - all->disks) : -1;
}

/* As the journal's entries name the calling thread. */
EXPORT int sim_journal_thread(void) {
    return self;
}
