/* Reads MessagePack. Each function takes one item from the beginning of `data`. accelerator.h includes this. */

static inline bool read_slice(Slice *data, uint64_t size, Slice *part)
{
    if (size > data->size)
        return false;
    *part = (Slice){data->at, (size_t)size};
    data->at += size, data->size -= (size_t)size;
    return true;
}

static inline bool read_tag(Slice *data, int first, int last)
{
    Slice tag;
    return data->size && *data->at >= first && *data->at <= last && read_slice(data, 1, &tag);
}

/* A tag from `first` to `last`, then a number of `width` bytes. Each tag after `first` doubles the width. */
static inline bool read_number(Slice *data, int first, int last, unsigned width, uint64_t *number)
{
    Slice rest = *data, digits;
    if (!read_tag(&rest, first, last) || !read_slice(&rest, (uint64_t)width << (*data->at - first), &digits))
        return false;
    *number = width ? 0 : (uint64_t)(*data->at - first); /* without a width, the tag has the number */
    for (size_t index = 0; index < digits.size; index++)
        *number = *number << 8 | digits.at[index];
    *data = rest;
    return true;
}

static inline bool read_nil(Slice *data) { return read_tag(data, 0xC0, 0xC0); }

static inline bool read_array(Slice *data, uint64_t *count)
{
    return read_number(data, 0x90, 0x9F, 0, count) || read_number(data, 0xDC, 0xDD, 2, count);
}

static inline bool read_bytes(Slice *data, Slice *bytes)
{
    uint64_t size;
    *bytes = (Slice){NULL, 0};
    return read_nil(data) || (read_number(data, 0xC4, 0xC6, 1, &size) && read_slice(data, size, bytes));
}

/* Add an integer to `sum`, unless that overflows. */
static inline bool read_delta(Slice *data, int64_t *sum)
{
    uint64_t number, size = data->size;
    if (read_tag(data, 0, 0x7F) || read_tag(data, 0xE0, 0xFF)) {
        number = (uint64_t)(int8_t)data->at[-1];
    } else if (read_number(data, 0xD0, 0xD3, 1, &number)) {
        uint64_t sign = (uint64_t)1 << (8 * (size - data->size - 1) - 1);
        number = (number ^ sign) - sign;
    } else if (!read_number(data, 0xCC, 0xCF, 1, &number) || number > INT64_MAX) {
        return false;
    }
    int64_t delta = (int64_t)number;
    if (delta > 0 ? *sum > INT64_MAX - delta : *sum < INT64_MIN - delta)
        return false;
    *sum += delta;
    return true;
}
