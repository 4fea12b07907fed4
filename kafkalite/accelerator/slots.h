/* Reads and writes attributes in `__slots__` directly, which is several times faster than by name.
 *
 * No function here sets an exception. Each declines unless the object's own class defines the slot.
 */

/* An attribute, and its place in the class that was last seen. The GIL protects it. */
typedef struct {
    const char *name;
    PyTypeObject *type; /* a strong reference, so that no other class gets its address */
    Py_ssize_t offset;
} Slot;

#define DECLARE_SLOT(owner, attribute) Slot owner##_##attribute;
#define DEFINE_SLOT(owner, attribute) {.name = #attribute},

extern struct Slots {
    ATTRIBUTES(DECLARE_SLOT)
} slots;

/* The Slot of an attribute that python_objects.h lists. */
#define SLOT(owner, name) (&slots.owner##_##name)

/* objects.c */
bool locate_slot(PyTypeObject *type, Slot *slot);

/* Return where an object keeps an attribute, or NULL to decline. */
static inline PyObject **slot_address(PyObject *object, Slot *slot)
{
    if (Py_TYPE(object) != slot->type && !locate_slot(Py_TYPE(object), slot)) {
        return NULL;
    }
    return (PyObject **)((char *)object + slot->offset);
}

/* Return a borrowed reference to an attribute, which is valid until Python code runs. Declines if it is not set. */
static inline PyObject *read_slot(PyObject *object, Slot *slot)
{
    PyObject **address = slot_address(object, slot);
    return address == NULL ? NULL : *address;
}

/* Set an attribute. Returns false to decline. */
static inline bool write_slot(PyObject *object, Slot *slot, PyObject *value)
{
    PyObject **address = slot_address(object, slot);
    if (address == NULL) {
        return false;
    }
    PyObject *old_value = *address;
    *address = Py_NewRef(value);
    Py_XDECREF(old_value);
    return true;
}
