/* Preloaded by `.ci/macos-like`: the calls of macOS that `kafkalite/system/platforms/darwin.py` uses, on top of Linux.
 *
 * Numbers, layouts and refusals follow the headers and manual pages of XNU 11417. Linux's /proc and /sys are hidden
 * from the program, and mounted under HIDDEN, which the compiler defines.
 *
 * MACOS_LIKE_FILE_SYSTEM=name imitates another file system than APFS: "hfs" has no holes, "ntfs" has no F_FULLFSYNC
 * either, and any other is not local. With MACOS_LIKE_KILL_HOLDER, a process is killed as soon as it holds one of
 * LMDB's semaphores.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <semaphore.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <sys/uio.h>
#include <unistd.h>

#define PAGE 16384
#define BLOCK 4096
#define MAX_FILES 10240
#define ADDRESS_SPACE (400ULL << 30) /* what a process on arm64 has reserved when it starts */

static int fail(int number) {
    errno = number;
    return -1;
}

static const char *file_system(void) { return getenv("MACOS_LIKE_FILE_SYSTEM") ?: "apfs"; }
static int is_on(const char *name) { return !strcmp(file_system(), name); }

static ssize_t read_proc(char *text, size_t size, const char *format, int number) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, format, number);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return -1;
    ssize_t length = read(fd, text, size - 1);
    close(fd);
    if (length >= 0) text[length] = 0;
    return length;
}

/* Files */

struct darwin_flock { off_t start, length; pid_t pid; short type, whence; };
struct fstore { unsigned flags; int position_mode; off_t offset, length, allocated; };
struct fpunchhole { unsigned flags, reserved; off_t offset, length; };

static int lock(int fd, int command, struct darwin_flock *given) {
    static const short types[] = {[1] = F_RDLCK, [2] = F_UNLCK, [3] = F_WRLCK};
    if (given->type < 1 || given->type > 3) return fail(EINVAL);
    struct flock own = {types[given->type], given->whence, given->start, given->length, 0};
    if (syscall(SYS_fcntl, fd, command, &own)) return -1;
    if (command == F_OFD_GETLK) given->type = own.l_type == F_RDLCK ? 1 : own.l_type == F_UNLCK ? 2 : 3;
    return 0;
}

static int preallocate(int fd, struct fstore *given) {
    struct stat status;
    if (given->position_mode != 3 || given->offset || given->flags != 4) return fail(EINVAL);
    if (fstat(fd, &status) || fallocate(fd, FALLOC_FL_KEEP_SIZE, status.st_size, given->length)) return -1;
    given->allocated = given->length;
    return 0;
}

static int punch_hole(int fd, const struct fpunchhole *given) {
    if (!is_on("apfs")) return fail(ENOTTY);
    if (given->flags || given->reserved || given->offset % BLOCK || given->length % BLOCK) return fail(EINVAL);
    return fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, given->offset, given->length);
}

/* A deleted file keeps its last path. */
static int get_path(int fd, char *path) {
    static const char deleted[] = " (deleted)";
    char link[PATH_MAX];
    snprintf(link, sizeof link, HIDDEN "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, 1024), kept = length - (ssize_t)strlen(deleted);
    if (length < 0) return fail(EBADF);
    if (length == 1024) return fail(ENOSPC);
    path[length] = 0;
    if (kept > 0 && !strcmp(path + kept, deleted)) path[kept] = 0;
    return 0;
}

int fcntl(int fd, int command, ...) {
    va_list rest;
    va_start(rest, command);
    void *argument = va_arg(rest, void *);
    va_end(rest);
    switch (command) {
    case 42: return preallocate(fd, argument);
    case 50: return get_path(fd, argument);
    case 51: return is_on("apfs") || is_on("hfs") ? fdatasync(fd) : fail(ENOTSUP);
    case 90: return lock(fd, F_OFD_SETLK, argument);
    case 92: return lock(fd, F_OFD_GETLK, argument);
    case 99: return punch_hole(fd, argument);
    case F_OFD_GETLK: case F_OFD_SETLK: case F_OFD_SETLKW: return fail(EINVAL);
    default: return syscall(SYS_fcntl, fd, command, argument);
    }
}
int fcntl64(int, int, ...) __attribute__((alias("fcntl")));

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t position) {
    return size > INT_MAX ? fail(EINVAL) : syscall(SYS_pwrite64, fd, data, size, position);
}

ssize_t pwritev64v2(int fd, const struct iovec *parts, int count, off64_t position, int flags) {
    size_t size = 0;
    for (int at = 0; at < count; at++) size += parts[at].iov_len;
    return size > INT_MAX || flags ? fail(EINVAL) : pwritev(fd, parts, count, position);
}

int renamex_np(const char *source, const char *target, unsigned flags) {
    return flags == 4 ? renameat2(AT_FDCWD, source, AT_FDCWD, target, RENAME_NOREPLACE) : fail(EINVAL);
}

struct darwin_statfs {
    uint32_t block_size;
    int32_t io_size;
    uint64_t blocks, free, available, files, free_files;
    int32_t id[2];
    uint32_t owner, type, flags, subtype;
    char type_name[16], mount_point[1024], device[1024];
    uint32_t more_flags, reserved[7];
};

/* Like a node in macOS's /dev, a directory in /sys/fs/ext4 has a new inode whenever it appears. */
static int describe_mount(const struct stat *status, struct darwin_statfs *found) {
    char link[PATH_MAX], device[512] = "";
    *found = (struct darwin_statfs){.block_size = BLOCK};
    found->flags = is_on("apfs") || is_on("hfs") || is_on("ntfs") ? 0x1000 : 0;
    snprintf(found->type_name, sizeof found->type_name, "%s", file_system());
    snprintf(link, sizeof link, HIDDEN "/sys/dev/block/%u:%u", major(status->st_dev), minor(status->st_dev));
    if (readlink(link, device, sizeof device - 1) > 0)
        snprintf(found->device, sizeof found->device, HIDDEN "/sys/fs/ext4%s", strrchr(device, '/'));
    else
        strcpy(found->device, "/dev/null");
    return 0;
}

int statfs$INODE64(const char *path, struct darwin_statfs *found) {
    struct stat status;
    return stat(path, &status) ?: describe_mount(&status, found);
}

int fstatfs$INODE64(int fd, struct darwin_statfs *found) {
    struct stat status;
    return fstat(fd, &status) ?: describe_mount(&status, found);
}

/* Pages. LMDB is compiled to call `darwin_sysconf`: memory allocators must see the real size. */

long darwin_sysconf(int name) { return name == _SC_PAGESIZE ? PAGE : sysconf(name); }

void *mmap64(void *address, size_t size, int protection, int flags, int fd, off64_t offset) {
    return offset % PAGE ? (void *)(intptr_t)fail(EINVAL) : mmap(address, size, protection, flags, fd, offset);
}

/* Named semaphores: files in HIDDEN/semaphores. As on macOS, an open one takes a descriptor. */

struct semaphore { sem_t shared; char rest[BLOCK - sizeof(sem_t)]; int fd; }; /* `fd` is on a private page */

static int semaphore_path(char *path, const char *name) {
    if (strlen(name) >= 31) return fail(ENAMETOOLONG);
    sprintf(path, HIDDEN "/semaphores/%s", name + (*name == '/'));
    return 0;
}

sem_t *sem_open(const char *name, int flags, ...) {
    char path[PATH_MAX];
    va_list rest;
    va_start(rest, flags);
    mode_t mode = flags & O_CREAT ? va_arg(rest, mode_t) : 0;
    unsigned value = flags & O_CREAT ? va_arg(rest, unsigned) : 0;
    va_end(rest);
    int fd = semaphore_path(path, name) ?: open(path, flags | O_RDWR | O_CLOEXEC, mode);
    if (fd < 0) return SEM_FAILED;
    int is_new = !lseek(fd, 0, SEEK_END), access = PROT_READ | PROT_WRITE;
    struct semaphore *found = mmap(NULL, sizeof *found, access, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (found == MAP_FAILED || ftruncate(fd, BLOCK) || mmap(found, BLOCK, access, MAP_SHARED | MAP_FIXED, fd, 0) != found) {
        close(fd);
        return SEM_FAILED;
    }
    if (is_new) sem_init(&found->shared, 1, value);
    found->fd = fd;
    return &found->shared;
}

/* LMDB is compiled to call this, and Python's own locks are not. */
int darwin_sem_wait(sem_t *semaphore) {
    if (sem_wait(semaphore)) return -1;
    return getenv("MACOS_LIKE_KILL_HOLDER") ? raise(SIGKILL) : 0;
}

int sem_close(sem_t *semaphore) {
    if (*(sem_t *volatile *)&semaphore == SEM_FAILED) return fail(EBADF); /* glibc declares that it is never null */
    close(((struct semaphore *)semaphore)->fd);
    return munmap(semaphore, sizeof(struct semaphore));
}

int sem_unlink(const char *name) {
    char path[PATH_MAX];
    return semaphore_path(path, name) ?: unlink(path);
}

/* Limits */

int getrlimit64(__rlimit_resource_t kind, struct rlimit64 *limit) {
    if (prlimit64(0, kind, NULL, limit)) return -1;
    if (kind == RLIMIT_NOFILE && limit->rlim_max >= MAX_FILES) limit->rlim_max = RLIM64_INFINITY;
    return 0;
}

int setrlimit64(__rlimit_resource_t kind, const struct rlimit64 *given) {
    struct rlimit64 limit = *given;
    if (kind == RLIMIT_NOFILE) { /* before macOS 11, a higher soft limit is refused; later, it has no effect */
        if (limit.rlim_cur > MAX_FILES) return fail(EINVAL);
        if (limit.rlim_max > MAX_FILES) limit.rlim_max = MAX_FILES;
    }
    if (kind == RLIMIT_AS && limit.rlim_cur != RLIM64_INFINITY) {
        if (limit.rlim_cur < ADDRESS_SPACE) return fail(EINVAL);
        limit.rlim_cur -= ADDRESS_SPACE;
    }
    return prlimit64(0, kind, &limit, NULL);
}

/* Processes */

struct proc_bsdshortinfo {
    uint32_t pid, parent, group, status;
    char command[16];
    uint32_t flags, user_and_group_ids[6], reserved;
};

int proc_pidinfo(int pid, int flavor, uint64_t with_zombies, struct proc_bsdshortinfo *info, int size) {
    char text[1024];
    if (flavor != 13 || size < (int)sizeof *info) return fail(EINVAL), 0;
    if (read_proc(text, sizeof text, HIDDEN "/proc/%d/stat", pid) <= 0) return fail(ESRCH), 0;
    char state = strrchr(text, ')')[2];
    if (state == 'Z' && !with_zombies) return fail(ESRCH), 0;
    *info = (struct proc_bsdshortinfo){.pid = pid, .flags = state == 't' ? 2 : 0};
    info->status = state == 'T' || state == 't' ? 4 : state == 'Z' ? 5 : 2;
    return sizeof *info;
}

static int has_open(int pid, const struct stat *wanted) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, HIDDEN "/proc/%d/fd", pid);
    DIR *descriptors = opendir(path);
    if (!descriptors) return 0;
    int found = 0;
    struct stat one;
    for (struct dirent *entry; !found && (entry = readdir(descriptors));)
        found = !fstatat(dirfd(descriptors), entry->d_name, &one, 0) && one.st_dev == wanted->st_dev &&
                one.st_ino == wanted->st_ino;
    closedir(descriptors);
    return found;
}

int proc_listpidspath(uint32_t type, uint32_t detail, const char *path, uint32_t flags, int *pids, int size) {
    struct stat wanted;
    if (type != 1 || detail || flags) return fail(EINVAL);
    DIR *processes = stat(path, &wanted) ? NULL : opendir(HIDDEN "/proc");
    if (!processes) return -1;
    int used = 0;
    for (struct dirent *entry; used < size && (entry = readdir(processes));) {
        int pid = atoi(entry->d_name);
        if (pid && has_open(pid, &wanted)) *pids++ = pid, used += sizeof pid;
    }
    closedir(processes);
    return used;
}

/* sysctl */

static int reply(const void *value, size_t length, void *buffer, size_t *size) {
    if (buffer && *size < length) return fail(ENOMEM);
    if (buffer) memcpy(buffer, value, length);
    *size = length;
    return 0;
}

/* KERN_PROCARGS2: the number of arguments, the program, padding, the arguments, the environment. */
int sysctl(int *name, unsigned length, void *buffer, size_t *size, void *new_value, size_t new_size) {
    struct { int count; char program[16], words[1 << 16]; } found = {0, "/program", ""};
    if (length != 3 || name[0] != 1 || name[1] != 49 || new_value || new_size) return fail(EINVAL);
    ssize_t used = read_proc(found.words, sizeof found.words / 2, HIDDEN "/proc/%d/cmdline", name[2]);
    if (used < 0) return fail(EINVAL);
    for (ssize_t at = 0; at < used; at++) found.count += !found.words[at];
    char *end = stpcpy(found.words + used, "VARIABLE=value") + 1;
    return reply(&found, end - (char *)&found, buffer, size);
}

#pragma pack(push, 4)
struct xinpgen { uint32_t length, count; uint64_t generations[2]; };
struct xsocket64 {
    uint32_t length;
    uint64_t handle;
    short type, options, linger, state;
    uint64_t control_block;
    int protocol, family;
    short queue[3], timeout, error;
    uint32_t group, urgent_mark, buffers[2][6], owner;
};
struct xinpcb64 {
    uint64_t length, handle;
    uint16_t foreign_port, local_port;
    uint64_t pointers[7], generation;
    uint32_t flags, flow;
    uint8_t versions, time_to_live, protocol;
    uint32_t foreign[4], local[4];
    uint8_t type_of_service;
    struct { uint8_t hop_limit; int checksum; short interface, hops; } ipv6;
    struct xsocket64 socket;
    uint64_t alignment;
};
struct xtcpcb64 {
    uint32_t length;
    struct xinpcb64 ip;
    uint64_t segments;
    int duplicate_acks, timers[4], state;
    char rest[176];
};
#pragma pack(pop)
_Static_assert(sizeof(struct xtcpcb64) == 472, "the size in XNU");

static void list_sockets(FILE *out, const char *path, int is_ipv6) {
    FILE *table = fopen(path, "re");
    char row[512], address[33];
    unsigned port, state, owner;
    while (table && fgets(row, sizeof row, table)) {
        if (sscanf(row, "%*s %32[0-9A-F]:%x %*s %x %*s %*s %*s %u", address, &port, &state, &owner) != 4) continue;
        struct xtcpcb64 one = {.length = sizeof one, .state = state == 1 ? 4 : state == 10};
        uint32_t *local = one.ip.local;
        sscanf(address, "%8x%8x%8x%8x", is_ipv6 ? local : local + 3, local + 1, local + 2, local + 3);
        one.ip.local_port = __builtin_bswap16(port);
        one.ip.versions = is_ipv6 ? 2 : 1;
        one.ip.socket.owner = owner;
        fwrite(&one, sizeof one, 1, out);
    }
    if (table) fclose(table);
}

int sysctlbyname(const char *name, void *buffer, size_t *size, void *new_value, size_t new_size) {
    if (new_value || new_size) return fail(EPERM);
    if (!strcmp(name, "kern.bootsessionuuid")) {
        char id[37];
        return read_proc(id, sizeof id, HIDDEN "/proc/sys/kernel/random/boot_id", 0) < 0 ? -1 : reply(id, 37, buffer, size);
    }
    if (strcmp(name, "net.inet.tcp.pcblist64")) return fail(ENOENT);
    char *table;
    size_t length;
    struct xinpgen summary = {.length = sizeof summary};
    FILE *out = open_memstream(&table, &length);
    fwrite(&summary, sizeof summary, 1, out);
    list_sockets(out, HIDDEN "/proc/self/net/tcp", 0);
    list_sockets(out, HIDDEN "/proc/self/net/tcp6", 1);
    fwrite(&summary, sizeof summary, 1, out);
    fclose(out);
    int result = reply(table, length, buffer, size);
    free(table);
    return result;
}

/* Sockets */

int shutdown(int fd, int how) {
    int is_listening = 0;
    getsockopt(fd, SOL_SOCKET, SO_ACCEPTCONN, &is_listening, &(socklen_t){sizeof is_listening});
    return is_listening ? fail(ENOTCONN) : syscall(SYS_shutdown, fd, how);
}
