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
/* A process on arm64 has reserved this much address space when it starts. */
#define ADDRESS_SPACE (400ULL << 30)

/* The constants of XNU. They have a prefix, because Linux gives other values to some of the names. */
enum {
    DARWIN_F_PREALLOCATE = 42,
    DARWIN_F_GETPATH = 50,
    DARWIN_F_FULLFSYNC = 51,
    DARWIN_F_OFD_SETLK = 90,
    DARWIN_F_OFD_GETLK = 92,
    DARWIN_F_PUNCHHOLE = 99,

    DARWIN_F_RDLCK = 1,
    DARWIN_F_UNLCK = 2,
    DARWIN_F_WRLCK = 3,

    DARWIN_F_PEOFPOSMODE = 3,
    DARWIN_F_ALLOCATEALL = 4,
    DARWIN_RENAME_EXCL = 4,
    DARWIN_MAXPATHLEN = 1024,
    DARWIN_MNT_LOCAL = 0x1000,
    DARWIN_PSEMNAMLEN = 31,

    DARWIN_PROC_ALL_PIDS = 1,
    DARWIN_PROC_PIDT_SHORTBSDINFO = 13,
    DARWIN_PROC_FLAG_TRACED = 2,
    DARWIN_SRUN = 2,
    DARWIN_SSTOP = 4,
    DARWIN_SZOMB = 5,
    DARWIN_CTL_KERN = 1,
    DARWIN_KERN_PROCARGS2 = 49,

    DARWIN_INP_IPV4 = 1,
    DARWIN_INP_IPV6 = 2,
    DARWIN_TCPS_CLOSED = 0,
    DARWIN_TCPS_LISTEN = 1,
    DARWIN_TCPS_ESTABLISHED = 4,
};

/* The states of sockets in Linux's /proc/net/tcp. */
enum {
    LINUX_TCP_ESTABLISHED = 1,
    LINUX_TCP_LISTEN = 10,
};

static int fail(int number) {
    errno = number;
    return -1;
}

static const char *file_system(void) {
    const char *name = getenv("MACOS_LIKE_FILE_SYSTEM");
    return name ? name : "apfs";
}

static int file_system_is(const char *name) {
    return strcmp(file_system(), name) == 0;
}

/* Read a file into `text` as a string, and return its length or -1. A %d in `path_format` stands for `pid`. */
static ssize_t read_proc(char *text, size_t size, const char *path_format, int pid) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, path_format, pid);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return -1;

    ssize_t length = read(fd, text, size - 1);
    close(fd);
    if (length >= 0) text[length] = 0;
    return length;
}

/* Files */

struct darwin_flock {
    off_t start, length;
    pid_t pid;
    short type, whence;
};

struct fstore {
    unsigned flags;
    int position_mode;
    off_t offset, length, allocated;
};

struct fpunchhole {
    unsigned flags, reserved;
    off_t offset, length;
};

static short darwin_lock_type(short linux_type) {
    if (linux_type == F_RDLCK) return DARWIN_F_RDLCK;
    if (linux_type == F_UNLCK) return DARWIN_F_UNLCK;
    return DARWIN_F_WRLCK;
}

/* Set or test a lock. `command` is Linux's, and `request` has Darwin's layout and lock types. */
static int lock(int fd, int command, struct darwin_flock *request) {
    static const short linux_types[] = {
        [DARWIN_F_RDLCK] = F_RDLCK,
        [DARWIN_F_UNLCK] = F_UNLCK,
        [DARWIN_F_WRLCK] = F_WRLCK,
    };
    if (request->type < DARWIN_F_RDLCK || request->type > DARWIN_F_WRLCK) return fail(EINVAL);

    struct flock linux_lock = {
        .l_type = linux_types[request->type],
        .l_whence = request->whence,
        .l_start = request->start,
        .l_len = request->length,
    };
    if (syscall(SYS_fcntl, fd, command, &linux_lock)) return -1;

    if (command == F_OFD_GETLK) request->type = darwin_lock_type(linux_lock.l_type);
    return 0;
}

/* Allocate space after the end of a file, without changing its size. No other mode is imitated. */
static int preallocate(int fd, struct fstore *request) {
    if (request->position_mode != DARWIN_F_PEOFPOSMODE || request->offset) return fail(EINVAL);
    if (request->flags != DARWIN_F_ALLOCATEALL) return fail(EINVAL);

    struct stat status;
    if (fstat(fd, &status)) return -1;
    if (fallocate(fd, FALLOC_FL_KEEP_SIZE, status.st_size, request->length)) return -1;
    request->allocated = request->length;
    return 0;
}

static int punch_hole(int fd, const struct fpunchhole *hole) {
    if (!file_system_is("apfs")) return fail(ENOTTY);
    if (hole->flags || hole->reserved) return fail(EINVAL);
    if (hole->offset % BLOCK || hole->length % BLOCK) return fail(EINVAL);
    return fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, hole->offset, hole->length);
}

static int get_path(int fd, char *path) {
    char link[PATH_MAX];
    snprintf(link, sizeof link, HIDDEN "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, DARWIN_MAXPATHLEN);
    if (length < 0) return fail(EBADF);
    if (length == DARWIN_MAXPATHLEN) return fail(ENOSPC);
    path[length] = 0;

    /* On macOS, a deleted file keeps its last path, without the suffix that Linux adds. */
    static const char suffix[] = " (deleted)";
    ssize_t suffix_start = length - (ssize_t)strlen(suffix);
    if (suffix_start > 0 && strcmp(path + suffix_start, suffix) == 0) path[suffix_start] = 0;
    return 0;
}

int fcntl(int fd, int command, ...) {
    va_list rest;
    va_start(rest, command);
    void *argument = va_arg(rest, void *);
    va_end(rest);

    switch (command) {
    case DARWIN_F_PREALLOCATE:
        return preallocate(fd, argument);
    case DARWIN_F_GETPATH:
        return get_path(fd, argument);
    case DARWIN_F_FULLFSYNC:
        if (!file_system_is("apfs") && !file_system_is("hfs")) return fail(ENOTSUP);
        return fdatasync(fd);
    case DARWIN_F_OFD_SETLK:
        return lock(fd, F_OFD_SETLK, argument);
    case DARWIN_F_OFD_GETLK:
        return lock(fd, F_OFD_GETLK, argument);
    case DARWIN_F_PUNCHHOLE:
        return punch_hole(fd, argument);
    case F_OFD_GETLK:
    case F_OFD_SETLK:
    case F_OFD_SETLKW:
        /* Linux's numbers for these commands would not work on macOS. */
        return fail(EINVAL);
    default:
        return syscall(SYS_fcntl, fd, command, argument);
    }
}
int fcntl64(int, int, ...) __attribute__((alias("fcntl")));

/* macOS refuses a write of more than INT_MAX bytes, of which Linux would write a part. */
ssize_t pwrite64(int fd, const void *data, size_t size, off64_t position) {
    if (size > INT_MAX) return fail(EINVAL);
    return syscall(SYS_pwrite64, fd, data, size, position);
}

ssize_t pwritev64v2(int fd, const struct iovec *parts, int count, off64_t position, int flags) {
    size_t size = 0;
    for (int index = 0; index < count; index++) {
        size += parts[index].iov_len;
    }
    if (size > INT_MAX || flags) return fail(EINVAL);
    return pwritev(fd, parts, count, position);
}

int renamex_np(const char *source, const char *target, unsigned flags) {
    if (flags != DARWIN_RENAME_EXCL) return fail(EINVAL);
    return renameat2(AT_FDCWD, source, AT_FDCWD, target, RENAME_NOREPLACE);
}

struct darwin_statfs {
    uint32_t block_size;
    int32_t io_size;
    uint64_t blocks, free, available, files, free_files;
    int32_t id[2];
    uint32_t owner, type, flags, subtype;
    char type_name[16], mount_point[DARWIN_MAXPATHLEN], device[DARWIN_MAXPATHLEN];
    uint32_t more_flags, reserved[7];
};

/* Describe the file system that contains the file with this `status`. */
static void describe_mount(const struct stat *status, struct darwin_statfs *mount) {
    *mount = (struct darwin_statfs){.block_size = BLOCK};
    int is_local = file_system_is("apfs") || file_system_is("hfs") || file_system_is("ntfs");
    mount->flags = is_local ? DARWIN_MNT_LOCAL : 0;
    snprintf(mount->type_name, sizeof mount->type_name, "%s", file_system());

    /* A directory in /sys/fs/ext4 stands in for the device. Like a node in macOS's /dev, it has a new inode whenever
     * it appears. */
    char link[PATH_MAX];
    char device[512] = "";
    snprintf(link, sizeof link, HIDDEN "/sys/dev/block/%u:%u", major(status->st_dev), minor(status->st_dev));
    if (readlink(link, device, sizeof device - 1) > 0) {
        snprintf(mount->device, sizeof mount->device, HIDDEN "/sys/fs/ext4%s", strrchr(device, '/'));
    } else {
        strcpy(mount->device, "/dev/null");
    }
}

int statfs$INODE64(const char *path, struct darwin_statfs *mount) {
    struct stat status;
    if (stat(path, &status)) return -1;
    describe_mount(&status, mount);
    return 0;
}

int fstatfs$INODE64(int fd, struct darwin_statfs *mount) {
    struct stat status;
    if (fstat(fd, &status)) return -1;
    describe_mount(&status, mount);
    return 0;
}

/* Pages */

/* LMDB is compiled to call this. `sysconf` itself is not replaced, because allocators must see the real page size. */
long darwin_sysconf(int name) {
    return name == _SC_PAGESIZE ? PAGE : sysconf(name);
}

void *mmap64(void *address, size_t size, int protection, int flags, int fd, off64_t offset) {
    if (offset % PAGE) {
        errno = EINVAL;
        return MAP_FAILED;
    }
    return mmap(address, size, protection, flags, fd, offset);
}

/* Named semaphores: files in HIDDEN/semaphores. As on macOS, an open one takes a descriptor. */

/* The first page is mapped from the semaphore's file. `fd` is on the next page, which is private to the process. */
struct semaphore {
    sem_t shared;
    char padding[BLOCK - sizeof(sem_t)];
    int fd;
};

static int semaphore_path(char *path, const char *name) {
    if (strlen(name) >= DARWIN_PSEMNAMLEN) return fail(ENAMETOOLONG);
    if (name[0] == '/') name++;
    sprintf(path, HIDDEN "/semaphores/%s", name);
    return 0;
}

/* Map a semaphore's file, followed by a private page. Return NULL on failure. */
static struct semaphore *map_semaphore(int fd) {
    int access = PROT_READ | PROT_WRITE;
    struct semaphore *semaphore = mmap(NULL, sizeof *semaphore, access, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (semaphore == MAP_FAILED) return NULL;
    if (ftruncate(fd, BLOCK)) return NULL;
    if (mmap(semaphore, BLOCK, access, MAP_SHARED | MAP_FIXED, fd, 0) != semaphore) return NULL;
    return semaphore;
}

sem_t *sem_open(const char *name, int flags, ...) {
    mode_t mode = 0;
    unsigned value = 0;
    if (flags & O_CREAT) {
        va_list rest;
        va_start(rest, flags);
        mode = va_arg(rest, mode_t);
        value = va_arg(rest, unsigned);
        va_end(rest);
    }

    char path[PATH_MAX];
    if (semaphore_path(path, name)) return SEM_FAILED;
    int fd = open(path, flags | O_RDWR | O_CLOEXEC, mode);
    if (fd < 0) return SEM_FAILED;

    /* A new file is empty only until `map_semaphore` extends it. */
    int is_new = lseek(fd, 0, SEEK_END) == 0;
    struct semaphore *semaphore = map_semaphore(fd);
    if (!semaphore) {
        close(fd);
        return SEM_FAILED;
    }

    if (is_new) sem_init(&semaphore->shared, /* pshared */ 1, value);
    semaphore->fd = fd;
    return &semaphore->shared;
}

/* LMDB is compiled to call this. `sem_wait` itself is not replaced, because Python's own locks use it. */
int darwin_sem_wait(sem_t *semaphore) {
    if (sem_wait(semaphore)) return -1;
    if (getenv("MACOS_LIKE_KILL_HOLDER")) return raise(SIGKILL);
    return 0;
}

int sem_close(sem_t *semaphore) {
    /* SEM_FAILED is null, and glibc declares that the argument never is. Without `volatile`, the compiler would
     * remove the check. */
    if (*(sem_t *volatile *)&semaphore == SEM_FAILED) return fail(EBADF);
    close(((struct semaphore *)semaphore)->fd);
    return munmap(semaphore, sizeof(struct semaphore));
}

int sem_unlink(const char *name) {
    char path[PATH_MAX];
    if (semaphore_path(path, name)) return -1;
    return unlink(path);
}

/* Limits */

int getrlimit64(__rlimit_resource_t kind, struct rlimit64 *limit) {
    if (prlimit64(0, kind, NULL, limit)) return -1;
    if (kind == RLIMIT_NOFILE && limit->rlim_max >= MAX_FILES) limit->rlim_max = RLIM64_INFINITY;
    return 0;
}

int setrlimit64(__rlimit_resource_t kind, const struct rlimit64 *request) {
    struct rlimit64 limit = *request;
    if (kind == RLIMIT_NOFILE) {
        /* Before macOS 11, a soft limit above MAX_FILES is refused. In later versions, it has no effect. */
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

static uint32_t darwin_process_status(char linux_state) {
    if (linux_state == 'T' || linux_state == 't') return DARWIN_SSTOP;
    if (linux_state == 'Z') return DARWIN_SZOMB;
    return DARWIN_SRUN;
}

/* Return the number of bytes written to `info`. A failure returns 0, not -1. */
int proc_pidinfo(int pid, int flavor, uint64_t with_zombies, struct proc_bsdshortinfo *info, int size) {
    if (flavor != DARWIN_PROC_PIDT_SHORTBSDINFO || size < (int)sizeof *info) {
        errno = EINVAL;
        return 0;
    }

    char text[1024];
    if (read_proc(text, sizeof text, HIDDEN "/proc/%d/stat", pid) <= 0) {
        errno = ESRCH;
        return 0;
    }

    /* The text starts with "pid (command) state", and the command may contain parentheses. */
    char state = strrchr(text, ')')[2];
    if (state == 'Z' && !with_zombies) {
        errno = ESRCH;
        return 0;
    }

    *info = (struct proc_bsdshortinfo){.pid = pid, .status = darwin_process_status(state)};
    if (state == 't') info->flags = DARWIN_PROC_FLAG_TRACED;
    return sizeof *info;
}

/* Return whether a process has a descriptor for `file`. */
static int has_open(int pid, const struct stat *file) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, HIDDEN "/proc/%d/fd", pid);
    DIR *descriptors = opendir(path);
    if (!descriptors) return 0;

    int is_open = 0;
    while (!is_open) {
        struct dirent *entry = readdir(descriptors);
        if (!entry) break;
        struct stat status;
        if (fstatat(dirfd(descriptors), entry->d_name, &status, 0)) continue;
        is_open = status.st_dev == file->st_dev && status.st_ino == file->st_ino;
    }
    closedir(descriptors);
    return is_open;
}

/* List the processes that have `path` open. Return the number of bytes written to `pids`, or -1. */
int proc_listpidspath(uint32_t type, uint32_t detail, const char *path, uint32_t flags, int *pids, int size) {
    if (type != DARWIN_PROC_ALL_PIDS || detail || flags) return fail(EINVAL);

    struct stat file;
    if (stat(path, &file)) return -1;
    DIR *processes = opendir(HIDDEN "/proc");
    if (!processes) return -1;

    int used_bytes = 0;
    while (used_bytes < size) {
        struct dirent *entry = readdir(processes);
        if (!entry) break;
        int pid = atoi(entry->d_name);
        if (pid && has_open(pid, &file)) {
            *pids++ = pid;
            used_bytes += sizeof pid;
        }
    }
    closedir(processes);
    return used_bytes;
}

/* sysctl */

/* Pass a value to the caller of a sysctl. A caller without a buffer asks only for its size. */
static int reply(const void *value, size_t length, void *buffer, size_t *size) {
    if (buffer && *size < length) return fail(ENOMEM);
    if (buffer) memcpy(buffer, value, length);
    *size = length;
    return 0;
}

/* Only KERN_PROCARGS2 is imitated. Its value is the number of a process's arguments, its program, padding, the
 * arguments, and the environment. */
int sysctl(int *name, unsigned length, void *buffer, size_t *size, void *new_value, size_t new_size) {
    if (length != 3 || name[0] != DARWIN_CTL_KERN || name[1] != DARWIN_KERN_PROCARGS2) return fail(EINVAL);
    if (new_value || new_size) return fail(EINVAL);
    int pid = name[2];

    struct {
        int argument_count;
        char program[16];
        char strings[1 << 16];
    } value = {.program = "/program"};
    ssize_t arguments_size = read_proc(value.strings, sizeof value.strings / 2, HIDDEN "/proc/%d/cmdline", pid);
    if (arguments_size < 0) return fail(EINVAL);
    for (ssize_t index = 0; index < arguments_size; index++) {
        if (value.strings[index] == '\0') value.argument_count++;
    }

    char *end = stpcpy(value.strings + arguments_size, "VARIABLE=value") + 1;
    return reply(&value, end - (char *)&value, buffer, size);
}

#pragma pack(push, 4)
struct xinpgen {
    uint32_t length, count;
    uint64_t generations[2];
};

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
    struct {
        uint8_t hop_limit;
        int checksum;
        short interface, hops;
    } ipv6;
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

static int darwin_tcp_state(unsigned linux_state) {
    if (linux_state == LINUX_TCP_ESTABLISHED) return DARWIN_TCPS_ESTABLISHED;
    if (linux_state == LINUX_TCP_LISTEN) return DARWIN_TCPS_LISTEN;
    return DARWIN_TCPS_CLOSED;
}

/* Write an `xtcpcb64` to `out` for each socket in Linux's table at `path`. */
static void list_sockets(FILE *out, const char *path, int is_ipv6) {
    FILE *table = fopen(path, "re");
    if (!table) return;

    char row[512];
    while (fgets(row, sizeof row, table)) {
        char address[33];
        unsigned port, state, owner;
        int field_count = sscanf(row, "%*s %32[0-9A-F]:%x %*s %x %*s %*s %*s %u", address, &port, &state, &owner);
        if (field_count != 4) continue; /* The first row has the headings. */

        struct xtcpcb64 entry = {.length = sizeof entry, .state = darwin_tcp_state(state)};
        uint32_t *words = entry.ip.local;
        if (is_ipv6) {
            entry.ip.versions = DARWIN_INP_IPV6;
            sscanf(address, "%8x%8x%8x%8x", &words[0], &words[1], &words[2], &words[3]);
        } else {
            /* An IPv4 address is in the last word of the field. */
            entry.ip.versions = DARWIN_INP_IPV4;
            sscanf(address, "%8x", &words[3]);
        }
        entry.ip.local_port = __builtin_bswap16(port);
        entry.ip.socket.owner = owner;
        fwrite(&entry, sizeof entry, 1, out);
    }
    fclose(table);
}

static int reply_with_boot_id(void *buffer, size_t *size) {
    char id[sizeof "00000000-0000-0000-0000-000000000000"];
    if (read_proc(id, sizeof id, HIDDEN "/proc/sys/kernel/random/boot_id", 0) < 0) return -1;
    return reply(id, sizeof id, buffer, size);
}

/* The table of TCP sockets begins and ends with a summary. */
static int reply_with_sockets(void *buffer, size_t *size) {
    char *table;
    size_t length;
    struct xinpgen summary = {.length = sizeof summary};

    FILE *out = open_memstream(&table, &length);
    fwrite(&summary, sizeof summary, 1, out);
    list_sockets(out, HIDDEN "/proc/self/net/tcp", /* is_ipv6 */ 0);
    list_sockets(out, HIDDEN "/proc/self/net/tcp6", /* is_ipv6 */ 1);
    fwrite(&summary, sizeof summary, 1, out);
    fclose(out);

    int result = reply(table, length, buffer, size);
    free(table);
    return result;
}

int sysctlbyname(const char *name, void *buffer, size_t *size, void *new_value, size_t new_size) {
    if (new_value || new_size) return fail(EPERM);
    if (strcmp(name, "kern.bootsessionuuid") == 0) return reply_with_boot_id(buffer, size);
    if (strcmp(name, "net.inet.tcp.pcblist64") == 0) return reply_with_sockets(buffer, size);
    return fail(ENOENT);
}

/* Sockets */

/* Unlike Linux, macOS refuses to shut down a listening socket. */
int shutdown(int fd, int how) {
    int is_listening = 0;
    socklen_t size = sizeof is_listening;
    getsockopt(fd, SOL_SOCKET, SO_ACCEPTCONN, &is_listening, &size);
    if (is_listening) return fail(ENOTCONN);
    return syscall(SYS_shutdown, fd, how);
}
