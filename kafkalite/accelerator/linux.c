/* The system calls of every commit, for which Python's wrappers cost more than the kernel. */
#include "commit.h"

#ifdef __linux__
static PyObject *set_lock(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    int64_t fd, command;
    Slice data;
    struct flock lock = {0};
    if (count != 3 || !to_integer(arguments[0], &fd) || !to_integer(arguments[1], &command) ||
        !to_slice(arguments[2], &data) || !data.size)
        return PyErr_BadArgument(), NULL;
    memcpy(&lock, data.at, Py_MIN(data.size, sizeof lock));
    return fcntl((int)fd, (int)command, &lock) < 0 ? PyErr_SetFromErrno(PyExc_OSError) : Py_NewRef(Py_None);
}

static bool has_link(int64_t fd)
{
#ifdef STATX_NLINK
    struct statx status;
    return statx((int)fd, "", AT_EMPTY_PATH, STATX_NLINK, &status) == 0 && status.stx_mask & STATX_NLINK &&
           status.stx_nlink;
#else
    return (void)fd, false;
#endif
}

static PyObject *is_linked(PyObject *Py_UNUSED(module), PyObject *number)
{
    int64_t fd;
    return PyBool_FromLong(to_integer(number, &fd) && has_link(fd));
}

/* Journal.check_linked, as far as it takes one system call. */
static bool is_segment_linked(Commit *commit, PyObject *journal, int64_t number, int64_t fd)
{
    PyObject *linked, *root;
    int64_t checked, modified_ns;
    struct stat status;
    if (FIXED(IS_SINGLE_FILE) == Py_True)
        return has_link(fd);
    return (linked = attribute(commit, journal, names._linked)) && to_integer(PyTuple_GetItem(linked, 0), &checked) &&
           checked == number && to_integer(PyTuple_GetItem(linked, 1), &modified_ns) &&
           (root = attribute(commit, attribute(commit, attribute(commit, journal, names.segments), names.root),
                             names._file)) != Py_None &&
           to_integer(attribute(commit, root, names.fd), &fd) && fstat((int)fd, &status) == 0 &&
           status.st_mtim.tv_sec == modified_ns / 1000000000 && status.st_mtim.tv_nsec == modified_ns % 1000000000;
}

/* Committer._write_frames, if the segment is open, and nothing has hooked into `disk`. After a failure that function
 * repeats the write, and reports the error. */
bool write_directly(Commit *commit, bool checks_link)
{
    PyObject *disk = FIXED(DISK), *plain = FIXED(PLAIN_WRITE);
    if (plain == Py_None || attribute(commit, disk, names.on_fault_point) != Py_None ||
        attribute(commit, disk, names.write) != PyTuple_GetItem(plain, 0) ||
        attribute(commit, disk, names._pwritev) != PyTuple_GetItem(plain, 1))
        return false;
    PyObject *journal = FIXED(JOURNAL), *files = attribute(commit, journal, names._files), *key, *found, *file;
    int64_t number = load32(commit->before + AT_TAIL), opened, changes, fd, start;
    if (!files || !(key = own(commit, PyLong_FromLongLong(number))) ||
        !(found = own(commit, Py_XNewRef(PyDict_GetItemWithError(files, key)))) ||
        !to_integer(own(commit, PySequence_GetItem(FIXED(SEGMENT_CHANGES), 0)), &changes) ||
        !to_integer(PyTuple_GetItem(found, 0), &opened) || opened != changes || !(file = PyTuple_GetItem(found, 1)) ||
        !to_integer(PyTuple_GetItem(file, 0), &fd) || !to_integer(PyTuple_GetItem(file, 1), &start))
        return false;
    const char *data = PyByteArray_AsString(commit->frames);
    Py_ssize_t size = PyByteArray_Size(commit->frames), written;
    Py_BEGIN_ALLOW_THREADS written = pwrite((int)fd, data, (size_t)size, start + load32(commit->before + AT_TAIL + 4));
    Py_END_ALLOW_THREADS return written == size && (!checks_link || is_segment_linked(commit, journal, number, fd));
}

PyMethodDef linux_functions[] = {FASTCALL(set_lock), {"is_linked", is_linked, METH_O, NULL}, {0}};
#else
bool write_directly(Commit *Py_UNUSED(commit), bool Py_UNUSED(checks_link)) { return false; }

PyMethodDef linux_functions[] = {{0}};
#endif
