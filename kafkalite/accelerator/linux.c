/* The system calls of every commit, for which Python's wrappers cost more than the kernel.
 *
 * Writes to a deleted file succeed, so a commit must check that its file still has a name.
 * The Commit owns all references.
 */
#include "commit.h"

#ifdef __linux__

/* _c.set_lock(). It keeps the GIL, because the command does not wait. Returns a new reference to None, or NULL on
 * error. */
static PyObject *set_lock(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_argument_count(count, 3)) {
        return NULL;
    }

    int64_t fd;
    int64_t command;
    Slice packed_lock;
    bool has_fd = to_integer(arguments[0], &fd);
    bool has_command = to_integer(arguments[1], &command);
    bool has_lock = to_slice(arguments[2], &packed_lock);
    if (!has_fd || !has_command || !has_lock || packed_lock.size == 0) {
        PyErr_BadArgument();
        return NULL;
    }

    struct flock lock = {0};
    memcpy(&lock, packed_lock.data, Py_MIN(packed_lock.size, sizeof lock));
    if (fcntl((int)fd, (int)command, &lock) < 0) {
        return PyErr_SetFromErrno(PyExc_OSError);
    }
    return Py_NewRef(Py_None);
}

/* Return whether an open file is known to be linked. Unlike fstat(), asking only for that does not slow
 * the next flush. */
static bool has_link(int64_t fd)
{
#ifdef STATX_NLINK
    struct statx status;
    if (statx((int)fd, "", AT_EMPTY_PATH, STATX_NLINK, &status) != 0) {
        return false;
    }
    return (status.stx_mask & STATX_NLINK) && status.stx_nlink > 0;
#else
    (void)fd;
    return false;
#endif
}

/* _c.is_linked(). Returns a new reference to a bool, and never fails. */
static PyObject *is_linked(PyObject *Py_UNUSED(module), PyObject *fd_object)
{
    int64_t fd;
    if (!to_integer(fd_object, &fd)) {
        return Py_NewRef(Py_False);
    }
    return PyBool_FromLong(has_link(fd));
}

/* Return whether the store's directory is open and still has this modification time. Returns false on error too. */
static bool is_directory_unchanged(Commit *commit, PyObject *journal, int64_t modified_ns)
{
    PyObject *segments = get_attribute(commit, journal, NAME(Journal, segments));
    PyObject *root = get_attribute(commit, segments, NAME(Segments, root));
    PyObject *directory = get_attribute(commit, root, NAME(Root, _file));
    if (directory == Py_None) {
        return false;
    }
    int64_t fd;
    if (!get_integer(commit, directory, NAME(OpenFile, fd), &fd)) {
        return false;
    }

    struct stat status;
    if (fstat((int)fd, &status) != 0) {
        return false;
    }
    return status.st_mtim.tv_sec == modified_ns / NS_PER_SECOND &&
           status.st_mtim.tv_nsec == modified_ns % NS_PER_SECOND;
}

/* Return whether one system call shows that a segment is linked: the fast path of Journal.check_linked. Returns false
 * on error too. */
static bool is_segment_linked(Commit *commit, PyObject *journal, int64_t segment, int fd)
{
    if (fixed(commit, FIXED_IS_SINGLE_FILE) == Py_True) {
        return has_link(fd);
    }

    /* The segment is linked if Python has found it in the directory, and the directory has not changed since. */
    PyObject *last_check = get_attribute(commit, journal, NAME(Journal, _linked));
    if (last_check == NULL) {
        return false;
    }
    int64_t checked_segment;
    if (!to_integer(PyTuple_GetItem(last_check, LINKED_SEGMENT), &checked_segment)) {
        return false;
    }
    if (checked_segment != segment) {
        return false;
    }

    int64_t modified_ns;
    if (!to_integer(PyTuple_GetItem(last_check, LINKED_MODIFIED_NS), &modified_ns)) {
        return false;
    }
    return is_directory_unchanged(commit, journal, modified_ns);
}

/* Return whether C may bypass system/disk.py, because no test has hooked into its writes. Returns false
 * on error too. */
static bool may_bypass_disk_module(Commit *commit)
{
    PyObject *disk = fixed(commit, FIXED_DISK);
    PyObject *originals = fixed(commit, FIXED_PLAIN_WRITE);
    if (originals == Py_None) {
        return false;
    }

    if (get_attribute(commit, disk, NAME(disk, on_fault_point)) != Py_None) {
        return false;
    }
    if (get_attribute(commit, disk, NAME(disk, write)) != PyTuple_GetItem(originals, PLAIN_WRITE)) {
        return false;
    }
    return get_attribute(commit, disk, NAME(disk, _pwritev)) == PyTuple_GetItem(originals, PLAIN_PWRITEV);
}

/* Return a segment's OpenSegment from the cache of Journal._file. The commit keeps it alive. Returns NULL on error, if
 * the segment is not open, or if any segment was removed or reused since it was opened. */
static PyObject *find_open_segment(Commit *commit, PyObject *journal, int64_t segment)
{
    PyObject *files = get_attribute(commit, journal, NAME(Journal, _files));
    if (files == NULL) {
        return NULL;
    }
    PyObject *segment_object = own(commit, PyLong_FromLongLong(segment));
    if (segment_object == NULL) {
        return NULL;
    }

    /* This reference keeps the descriptor open, even if another thread removes it from the cache during the write. */
    PyObject *cached_file = own(commit, Py_XNewRef(PyDict_GetItemWithError(files, segment_object)));
    if (cached_file == NULL) {
        return NULL;
    }

    int64_t changes;
    if (!read_shared_word(commit, fixed(commit, FIXED_SEGMENT_CHANGES), &changes)) {
        return NULL;
    }
    int64_t changes_when_opened;
    if (!to_integer(PyTuple_GetItem(cached_file, CACHED_FILE_CHANGES), &changes_when_opened)) {
        return NULL;
    }
    if (changes != changes_when_opened) {
        return NULL;
    }
    return PyTuple_GetItem(cached_file, CACHED_FILE_SEGMENT);
}

/* Let the disk write a commit's frames while the index commits, which shortens the flush that follows. If earlier
 * commits are unflushed, their flush writes the same page, and one write for all of them is cheaper. */
static void start_write_back(Commit *commit, int fd, int64_t file_offset, int64_t size)
{
    volatile uint64_t *words = flush_words(fixed(commit, FIXED_FLUSH_WORDS));
    uint64_t durable = load64(commit->positions + POSITIONS_AT_DURABLE);
    uint64_t previous_tail = load64(commit->old_positions + POSITIONS_AT_TAIL);
    if (words == NULL || words[FLUSH_WORD_DUE_NS] != 0 || durable != previous_tail) {
        return;
    }

    /* The flags that wait must not be added: they consume write errors, which the flush has to report. */
    Py_BEGIN_ALLOW_THREADS
    sync_file_range(fd, file_offset, size, SYNC_FILE_RANGE_WRITE);
    Py_END_ALLOW_THREADS
}

/* Write the commit's frames to the journal. `checks_link` says that no flush follows, which would check that their
 * file is linked.
 *
 * Returns false on error, or to decline. It also declines if the write or the check fails: Committer._write_frames then
 * repeats both, and reports the error. */
bool write_directly(Commit *commit, bool checks_link)
{
    if (!may_bypass_disk_module(commit)) {
        return false;
    }

    PyObject *journal = fixed(commit, FIXED_JOURNAL);
    uint64_t position = load64(commit->old_positions + POSITIONS_AT_TAIL);
    PyObject *open_segment = find_open_segment(commit, journal, segment_of(position));
    if (open_segment == NULL) {
        return false;
    }
    int fd;
    int64_t file_offset;
    if (!locate_in_file(open_segment, position, &fd, &file_offset)) {
        return false;
    }

    const char *data = PyByteArray_AsString(commit->frames);
    Py_ssize_t size = PyByteArray_Size(commit->frames);
    Py_ssize_t written_size;
    Py_BEGIN_ALLOW_THREADS
    written_size = pwrite(fd, data, (size_t)size, file_offset);
    Py_END_ALLOW_THREADS
    if (written_size != size) {
        return false;
    }

    if (checks_link) {
        return is_segment_linked(commit, journal, segment_of(position), fd);
    }
    start_write_back(commit, fd, file_offset, size);
    return true;
}

PyMethodDef linux_functions[] = {
    FASTCALL(set_lock),
    {"is_linked", is_linked, METH_O, NULL},
    {0},
};

#else

/* Always declines: on other platforms, Python writes the frames. */
bool write_directly(Commit *Py_UNUSED(commit), bool Py_UNUSED(checks_link))
{
    return false;
}

PyMethodDef linux_functions[] = {
    {0},
};

#endif
