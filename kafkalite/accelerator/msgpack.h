/* Reads MessagePack. accelerator.h includes this file.
 *
 * Each function removes one item from the beginning of `input`, and returns false if that is truncated or has another
 * type. An item of another type stays in `input`, so the caller can try the next type. No function sets an exception.
 */

/* An item begins with a type tag. The tag of a "fix" type includes the item's value or length. */
enum {
    TAG_FIXINT = 0x00,
    TAG_FIXINT_LAST = 0x7F,
    TAG_FIXARRAY = 0x90,
    TAG_FIXARRAY_LAST = 0x9F,
    TAG_FIXSTR = 0xA0,
    TAG_FIXSTR_LAST = 0xBF,
    TAG_NIL = 0xC0,
    TAG_BIN8 = 0xC4,
    TAG_BIN16 = 0xC5,
    TAG_BIN32 = 0xC6,
    TAG_UINT8 = 0xCC,
    TAG_UINT64 = 0xCF,
    TAG_INT8 = 0xD0,
    TAG_INT64 = 0xD3,
    TAG_STR8 = 0xD9,
    TAG_STR32 = 0xDB,
    TAG_ARRAY16 = 0xDC,
    TAG_ARRAY32 = 0xDD,
    TAG_NEGATIVE_FIXINT = 0xE0,
    TAG_NEGATIVE_FIXINT_LAST = 0xFF,
};

/* Read `size` bytes, without copying them. */
static inline bool read_slice(Slice *input, uint64_t size, Slice *part)
{
    if (size > input->size) {
        return false;
    }
    *part = (Slice){input->data, (size_t)size};
    input->data += size;
    input->size -= (size_t)size;
    return true;
}

/* Read a tag from `first_tag` to `last_tag`. */
static inline bool read_tag(Slice *input, int first_tag, int last_tag)
{
    if (input->size == 0 || *input->data < first_tag || *input->data > last_tag) {
        return false;
    }
    input->data++;
    input->size--;
    return true;
}

/* Read the tag of a "fix" type, and the number that it includes. */
static inline bool read_number_in_tag(Slice *input, int first_tag, int last_tag, uint64_t *number)
{
    const uint8_t *tag = input->data;
    if (!read_tag(input, first_tag, last_tag)) {
        return false;
    }
    *number = (uint64_t)(*tag - first_tag);
    return true;
}

/* Read a tag, and the unsigned number after it. That has `first_width` bytes after `first_tag`, and twice as many with
 * each later tag. */
static inline bool read_number(Slice *input, int first_tag, int last_tag, unsigned first_width, uint64_t *number)
{
    Slice rest = *input;
    if (!read_tag(&rest, first_tag, last_tag)) {
        return false;
    }
    uint64_t width = (uint64_t)first_width << (*input->data - first_tag);
    Slice digits;
    if (!read_slice(&rest, width, &digits)) {
        return false;
    }

    *number = 0;
    for (size_t index = 0; index < digits.size; index++) {
        *number = *number << 8 | digits.data[index];
    }
    *input = rest;
    return true;
}

/* Read nil, which is Python's None. */
static inline bool read_nil(Slice *input)
{
    return read_tag(input, TAG_NIL, TAG_NIL);
}

/* Read the start of an array that has exactly `count` items, at most 15. */
static inline bool read_array_of(Slice *input, int count)
{
    return read_tag(input, TAG_FIXARRAY + count, TAG_FIXARRAY + count);
}

/* Read the start of any array. Its `count` items follow. */
static inline bool read_array(Slice *input, uint64_t *count)
{
    if (read_number_in_tag(input, TAG_FIXARRAY, TAG_FIXARRAY_LAST, count)) {
        return true;
    }
    return read_number(input, TAG_ARRAY16, TAG_ARRAY32, sizeof(uint16_t), count);
}

/* Read a string, without checking its encoding. */
static inline bool read_string(Slice *input, Slice *text)
{
    uint64_t size;
    if (read_number_in_tag(input, TAG_FIXSTR, TAG_FIXSTR_LAST, &size)) {
        return read_slice(input, size, text);
    }
    if (read_number(input, TAG_STR8, TAG_STR32, sizeof(uint8_t), &size)) {
        return read_slice(input, size, text);
    }
    return false;
}

/* Read a binary value or nil. After a failure, `bytes` is nil too. */
static inline bool read_any_bytes(Slice *input, Slice *bytes)
{
    *bytes = (Slice){NULL, 0};
    if (read_nil(input)) {
        return true;
    }

    uint64_t size;
    if (!read_number(input, TAG_BIN8, TAG_BIN32, sizeof(uint8_t), &size)) {
        return false;
    }
    return read_slice(input, size, bytes);
}

/* Do what read_any_bytes() does. The case of a short value is small enough for the compiler to put it into loops. */
static inline Py_ALWAYS_INLINE bool read_bytes(Slice *input, Slice *bytes)
{
    enum {
        AT_SIZE = 1,
        AT_DATA = 2
    };

    const uint8_t *item = input->data;
    if (input->size < AT_DATA || *item != TAG_BIN8 || item[AT_SIZE] > input->size - AT_DATA) {
        return read_any_bytes(input, bytes);
    }
    size_t size = item[AT_SIZE];
    *bytes = (Slice){item + AT_DATA, size};
    *input = (Slice){item + AT_DATA + size, input->size - AT_DATA - size};
    return true;
}

/* Read an integer in any of its encodings. Also returns false if it exceeds INT64_MAX. */
static inline bool read_integer(Slice *input, int64_t *integer)
{
    const uint8_t *tag = input->data;
    if (read_tag(input, TAG_FIXINT, TAG_FIXINT_LAST)) {
        *integer = *tag;
        return true;
    }
    if (read_tag(input, TAG_NEGATIVE_FIXINT, TAG_NEGATIVE_FIXINT_LAST)) {
        *integer = (int8_t)*tag;
        return true;
    }

    uint64_t number;
    if (read_number(input, TAG_INT8, TAG_INT64, sizeof(int8_t), &number)) {
        /* Extend the sign to 64 bits. */
        int bits = 8 << (*tag - TAG_INT8);
        uint64_t sign_bit = (uint64_t)1 << (bits - 1);
        *integer = (int64_t)((number ^ sign_bit) - sign_bit);
        return true;
    }
    if (read_number(input, TAG_UINT8, TAG_UINT64, sizeof(uint8_t), &number)) {
        *integer = (int64_t)number;
        return number <= INT64_MAX;
    }
    return false;
}

/* Read an integer, and add it to `sum`. Also returns false if that would overflow. A failure leaves `sum` as it was. */
static inline bool read_delta(Slice *input, int64_t *sum)
{
    int64_t delta;
    if (!read_integer(input, &delta)) {
        return false;
    }

    bool overflows = delta > 0 ? *sum > INT64_MAX - delta : *sum < INT64_MIN - delta;
    if (overflows) {
        return false;
    }
    *sum += delta;
    return true;
}
