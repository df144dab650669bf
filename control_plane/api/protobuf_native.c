/* Converts the JSON of a stored object to protobuf in one pass, with a table from protobuf_native.py.
 *
 * protobuf_encoder.py is the reference. For the JSON that the API server writes, the result has the same
 * bytes. Whatever is unusual, such as an escaped key or a time with an offset, is left to Python.
 *
 * Objects have been validated before they are stored, but memory safety does not depend on that: every read
 * and write is checked against the end of its buffer, recursion is bounded, and nothing is allocated. Only
 * the table is trusted. `make test-sanitizers` fuzzes this file.
 *
 * It needs neither Python's headers nor a C library to build, so one build serves every Python version.
 *
 * Source: protobuf.dev/programming-guides/encoding; RFC 8259.
 */

#include <stddef.h>
#include <stdint.h>

/* The process's C library has these. */
#define memcmp __builtin_memcmp
#define memcpy __builtin_memcpy
#define memmove __builtin_memmove

#define TRY(step) do { if (!(step)) return false; } while (0)

static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "words are read and written as little-endian");

/* A stored object has at most 256 levels. A level takes less than 500 bytes of stack. */
enum { MAX_DEPTH = 300 };
enum { DECLINED = -1, OUTPUT_FULL = -2 };
enum { VARINT = 0, FIXED64 = 1, DELIMITED = 2 };

/* The same order as _FORMS in protobuf_native.py. */
enum form {
    END,             /* Ends a message's rows. */
    STRING, INTEGER, BOOL, DOUBLE, BYTES, TIME, QUANTITY, INT_OR_STRING, EMBEDDED_JSON,
    MESSAGE,         /* `target` is the message's first row. */
    LAST_MESSAGE,    /* A top-level MESSAGE after which the rest of the object is not read. */
    INLINED,         /* A MESSAGE whose fields are keys of the enclosing object. Nameless, and last. */
    INLINED_KEY,     /* A key of the message's INLINED row with the index `target` among them. */
    LIST, MAP,       /* `target` is the element's row. */
    WRAPPER,         /* A message that holds only the field in row `target`. */
    SCHEMA_OR_BOOL, SCHEMA_OR_LIST, /* `target` is the first row of JSONSchemaProps. */
};

struct row {
    uint32_t name_offset, target;
    uint16_t number;
    uint8_t name_size, form;
};

struct state {
    const struct row *rows;
    const uint8_t *names;
    const uint8_t *in, *in_end;
    uint8_t *out, *out_end;
    int depth;
    bool is_output_full;
};

/* -- writing */

static bool reserve(struct state *s, size_t size) {
    if (size <= (size_t)(s->out_end - s->out)) return true;
    s->is_output_full = true;
    return false;
}

static bool put(struct state *s, const void *data, size_t size) {
    TRY(reserve(s, size));
    memcpy(s->out, data, size);
    s->out += size;
    return true;
}

static bool put_byte(struct state *s, uint8_t byte) { return put(s, &byte, 1); }

static bool put_varint(struct state *s, uint64_t value) {
    for (; value > 0x7F; value >>= 7) TRY(put_byte(s, (uint8_t)(value | 0x80)));
    return put_byte(s, (uint8_t)value);
}

static bool put_tag(struct state *s, unsigned number, unsigned wire) {
    return put_varint(s, number << 3 | wire);
}

/* Starts a field with one byte for its length. Returns where its content starts, or nullptr. */
static uint8_t *open_field(struct state *s, unsigned number) {
    return put_tag(s, number, DELIMITED) && put_byte(s, 0) ? s->out : nullptr;
}

/* Fills in the length, and moves the content if that takes more than one byte. */
static bool close_field(struct state *s, uint8_t *content) {
    size_t size = (size_t)(s->out - content), extra = 0;
    for (size_t rest = size >> 7; rest; rest >>= 7) extra++;
    if (extra) {
        TRY(reserve(s, extra));
        memmove(content + extra, content, size);
        s->out += extra;
    }
    uint8_t *length = content - 1;
    for (; size > 0x7F; size >>= 7) *length++ = (uint8_t)(size | 0x80);
    *length = (uint8_t)size;
    return true;
}

/* -- reading */

static size_t remaining(const struct state *s) { return (size_t)(s->in_end - s->in); }

static int peek(const struct state *s) { return s->in < s->in_end ? *s->in : -1; }

static bool accept(struct state *s, int character) {
    if (peek(s) != character) return false;
    s->in++;
    return true;
}

static bool accept_text(struct state *s, const char *text, size_t size) {
    if (remaining(s) < size || memcmp(s->in, text, size)) return false;
    s->in += size;
    return true;
}

typedef uint8_t vector __attribute__((vector_size(16)));

static vector load(const uint8_t *at) {
    vector text;
    memcpy(&text, at, sizeof text);
    return text;
}

/* Turns the result of a comparison of vectors into one bit for each byte. */
static uint64_t to_bits(vector matches) {
#ifdef __SSE2__
    return (unsigned)__builtin_ia32_pmovmskb128((char __attribute__((vector_size(16))))matches);
#else
    uint64_t halves[2], weights = 0x8040201008040201, sum = 0x0101010101010101;
    memcpy(halves, &matches, sizeof halves);
    return (halves[0] & weights) * sum >> 56 | (halves[1] & weights) * sum >> 56 << 8;
#endif
}

/* Returns the next quote or backslash, or `end`. */
static const uint8_t *find_string_special(const uint8_t *at, const uint8_t *end) {
    for (; end - at >= 16; at += 16) {
        uint64_t found = to_bits((vector)((load(at) == '"') | (load(at) == '\\')));
        if (found) return at + __builtin_ctzll(found);
    }
    while (at < end && *at != '"' && *at != '\\') at++;
    return at;
}

/* Reads a string that has no escapes. */
static bool read_plain_string(struct state *s, const uint8_t **text, size_t *size) {
    TRY(accept(s, '"'));
    *text = s->in;
    s->in = find_string_special(s->in, s->in_end);
    *size = (size_t)(s->in - *text);
    return accept(s, '"');
}

/* Appends the next digits to `value`, which wraps around like the reference's mask. Returns their count. */
static size_t read_digits(struct state *s, uint64_t *value) {
    const uint8_t *start = s->in;
    while (peek(s) >= '0' && peek(s) <= '9') *value = *value * 10 + (uint64_t)(*s->in++ - '0');
    return (size_t)(s->in - start);
}

/* Reads exactly `count` digits that give a number from `min` to `max`. */
static bool read_number(struct state *s, size_t count, uint64_t min, uint64_t max, uint64_t *value) {
    *value = 0;
    return read_digits(s, value) == count && *value >= min && *value <= max;
}

enum { BLOCK = 64 };

struct nesting {
    size_t depth;
    bool is_in_string, is_escaped;
};

/* Returns a bit for each byte of a block that equals `character`, apart from the bits in `ignored`. */
static inline uint64_t find_in_block(const uint8_t *block, uint8_t character, uint8_t ignored) {
    uint64_t bits = 0;
    for (int offset = 0; offset < BLOCK; offset += 16)
        bits |= to_bits((vector)((load(block + offset) | ignored) == character)) << offset;
    return bits;
}

/* Does for a block what skip_value does for a byte, because managed fields are almost half of a pod.
 * Returns the number of bytes skipped: fewer if the value ends, and none if a backslash is escaped. */
static size_t skip_block(const uint8_t *block, struct nesting *nesting) {
    uint64_t backslashes = find_in_block(block, '\\', 0), escaped = backslashes << 1 | nesting->is_escaped;
    if (backslashes & escaped) return 0;
    /* Each quote flips its own bit and all later ones. */
    uint64_t in_string = (find_in_block(block, '"', 0) & ~escaped) ^ nesting->is_in_string;
    for (int shift = 1; shift < BLOCK; shift *= 2) in_string ^= in_string << shift;
    /* Square brackets differ from curly ones in one bit. Most pairs are empty, and do not matter. */
    uint64_t opening = find_in_block(block, '{', 0x20) & ~in_string;
    uint64_t closing = find_in_block(block, '}', 0x20) & ~in_string, empty = opening & closing >> 1;
    for (uint64_t rest = (opening | closing) & ~(empty | empty << 1); rest; rest &= rest - 1) {
        unsigned index = (unsigned)__builtin_ctzll(rest);
        nesting->depth += 2 * (opening >> index & 1) - 1;
        if (nesting->depth == 0) {
            *nesting = (struct nesting){0};
            return index + 1;
        }
    }
    nesting->is_in_string = in_string >> (BLOCK - 1);
    nesting->is_escaped = backslashes >> (BLOCK - 1);
    return BLOCK;
}

/* Moves to the comma or bracket that follows a value. */
static bool skip_value(struct state *s) {
    struct nesting nesting = {0};
    for (const uint8_t *at = s->in, *end = s->in_end; at < end;) {
        uint8_t character = *at++;
        if (nesting.is_escaped || character == '\\') {
            nesting.is_escaped = !nesting.is_escaped;
        } else if (nesting.is_in_string || character == '"') {
            nesting.is_in_string ^= character == '"';
            if (nesting.is_in_string) at = find_string_special(at, end);
        } else if (character == '{' || character == '[') {
            size_t size;
            nesting.depth++;
            while (nesting.depth && end - at >= BLOCK && (size = skip_block(at, &nesting))) at += size;
        } else if (character == '}' || character == ']' || character == ',') {
            if (nesting.depth == 0) {
                s->in = at - 1;
                return true;
            }
            nesting.depth -= character != ',';
        } else {
            TRY(character > ' ');
        }
    }
    return false;
}

/* -- scalars */

/* Converts the four digits of a \u escape to UTF-8. Surrogates are declined. */
static bool put_code_point(struct state *s) {
    unsigned point = 0;
    TRY(remaining(s) >= 4);
    for (int index = 0; index < 4; index++) {
        unsigned digit = *s->in - (unsigned)'0', letter = (*s->in | 0x20u) - 'a';
        TRY(digit < 10 || letter < 6);
        point = point << 4 | (digit < 10 ? digit : letter + 10);
        s->in++;
    }
    TRY(point < 0xD800 || point > 0xDFFF);
    if (point < 0x80) return put_byte(s, (uint8_t)point);
    if (point < 0x800) {
        TRY(put_byte(s, (uint8_t)(0xC0 | point >> 6)));
    } else {
        TRY(put_byte(s, (uint8_t)(0xE0 | point >> 12)));
        TRY(put_byte(s, (uint8_t)(0x80 | (point >> 6 & 0x3F))));
    }
    return put_byte(s, (uint8_t)(0x80 | (point & 0x3F)));
}

static bool put_escaped_character(struct state *s) {
    static const uint8_t escapes[] = "\"\\/bfnrt", characters[] = "\"\\/\b\f\n\r\t";
    for (size_t index = 0; escapes[index]; index++)
        if (accept(s, escapes[index])) return put_byte(s, characters[index]);
    return accept(s, 'u') && put_code_point(s);
}

/* Copies the rest of a string of up to 127 bytes without escapes, unless a buffer ends nearby. */
static bool copy_short_string(struct state *s, uint8_t *content) {
    const uint8_t *start = s->in;
    TRY(remaining(s) >= 128 && s->out_end - content >= 128);
    for (int size = 0; size < 128; size += 16) {
        vector text = load(start + size);
        memcpy(content + size, &text, sizeof text);
        uint64_t found = to_bits((vector)((text == '"') | (text == '\\')));
        if (found) {
            size += __builtin_ctzll(found);
            TRY(start[size] == '"');
            content[-1] = (uint8_t)size;
            s->in = start + size + 1;
            s->out = content + size;
            return true;
        }
    }
    return false;
}

static bool encode_string(struct state *s, unsigned number) {
    uint8_t *content;
    TRY(accept(s, '"') && (content = open_field(s, number)));
    if (copy_short_string(s, content)) return true;
    for (;;) {
        const uint8_t *start = s->in;
        s->in = find_string_special(start, s->in_end);
        TRY(put(s, start, (size_t)(s->in - start)));
        if (accept(s, '"')) return close_field(s, content);
        TRY(accept(s, '\\') && put_escaped_character(s));
    }
}

static bool encode_integer(struct state *s, unsigned number) {
    uint64_t value = 0;
    bool is_negative = accept(s, '-');
    TRY(read_digits(s, &value));
    return put_tag(s, number, VARINT) && put_varint(s, is_negative ? 0 - value : value);
}

static bool encode_bool(struct state *s, unsigned number) {
    bool value = accept_text(s, "true", 4);
    return (value || accept_text(s, "false", 5)) && put_tag(s, number, VARINT) && put_byte(s, value);
}

/* Takes only the numbers for which one conversion or one division rounds correctly. */
static bool encode_double(struct state *s, unsigned number) {
    uint64_t digits = 0;
    double scale = 1;
    bool is_negative = accept(s, '-');
    size_t whole = read_digits(s, &digits), fraction = accept(s, '.') ? read_digits(s, &digits) : 0;
    TRY(whole && whole + fraction <= (fraction ? 15u : 19u));
    while (fraction--) scale *= 10;
    double value = (is_negative ? -(double)digits : (double)digits) / scale;
    return put_tag(s, number, FIXED64) && put(s, &value, sizeof value);
}

/* The value of each base64 digit plus one, and zero for other characters. */
#define TWO(first, value) [first] = (value), [(first) + 1] = (value) + 1
#define EIGHT(first, value) TWO(first, value), TWO((first) + 2, (value) + 2), TWO((first) + 4, (value) + 4), \
                            TWO((first) + 6, (value) + 6)
#define LETTERS(first, value) EIGHT(first, value), EIGHT((first) + 8, (value) + 8), \
                              EIGHT((first) + 16, (value) + 16), TWO((first) + 24, (value) + 24)
static const uint8_t BASE64[256] = {
    LETTERS('A', 1), LETTERS('a', 27), EIGHT('0', 53), TWO('8', 61), ['+'] = 63, ['/'] = 64,
};

static bool decode_base64_group(const uint8_t text[4], uint8_t data[3]) {
    uint32_t a = BASE64[text[0]] - 1u, b = BASE64[text[1]] - 1u;
    uint32_t c = BASE64[text[2]] - 1u, d = BASE64[text[3]] - 1u;
    data[0] = (uint8_t)(a << 2 | b >> 4);
    data[1] = (uint8_t)(b << 4 | c >> 2);
    data[2] = (uint8_t)(c << 6 | d);
    return (a | b | c | d) < 64;
}

static bool encode_bytes(struct state *s, unsigned number) {
    const uint8_t *text;
    size_t size, padding = 0;
    TRY(read_plain_string(s, &text, &size) && size % 4 == 0);
    while (padding < 2 && padding < size && text[size - 1 - padding] == '=') padding++;
    TRY(put_tag(s, number, DELIMITED) && put_varint(s, size / 4 * 3 - padding));
    if (size == 0) return true;
    uint8_t *out = s->out, last_text[4] = {'A', 'A', 'A', 'A'}, last_data[3];
    TRY(reserve(s, size / 4 * 3 - 3));
    for (; size > 4; size -= 4, text += 4, out += 3) TRY(decode_base64_group(text, out));
    s->out = out;
    memcpy(last_text, text, 4 - padding);
    return decode_base64_group(last_text, last_data) && put(s, last_data, 3 - padding);
}

/* Reads YYYY-MM-DD as days since 0001-01-01. */
static bool read_date(struct state *s, uint64_t *days) {
    static const uint8_t month_days[] = {31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
    uint64_t year, month, day;
    TRY(read_number(s, 4, 1, 9999, &year) && accept(s, '-'));
    TRY(read_number(s, 2, 1, 12, &month) && accept(s, '-'));
    unsigned leap_day = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    TRY(read_number(s, 2, 1, month_days[month - 1] + (month == 2 ? leap_day : 0), &day));
    year--;
    *days = year * 365 + year / 4 - year / 100 + year / 400 + (month > 2 ? leap_day : 0) + day - 1;
    for (size_t index = 0; index + 1 < month; index++) *days += month_days[index];
    return true;
}

/* The content of a Time or MicroTime. */
static bool put_time(struct state *s) {
    const uint64_t days_before_1970 = 719162;
    uint64_t days, hour, minute, second, microseconds = 0;
    TRY(accept(s, '"') && read_date(s, &days) && accept(s, 'T') && read_number(s, 2, 0, 23, &hour));
    TRY(accept(s, ':') && read_number(s, 2, 0, 59, &minute));
    TRY(accept(s, ':') && read_number(s, 2, 0, 59, &second));
    if (accept(s, '.')) TRY(read_number(s, 6, 0, 999999, &microseconds));
    TRY(accept_text(s, "Z\"", 2));
    /* Before 1970, this wraps around to the two's complement. */
    second += (days - days_before_1970) * 86400 + hour * 3600 + minute * 60;
    TRY(put_tag(s, 1, VARINT) && put_varint(s, second));
    return put_tag(s, 2, VARINT) && put_varint(s, microseconds * 1000);
}

static bool put_int_or_string(struct state *s) {
    if (peek(s) == '"') return put(s, "\x08\x01\x10\x00", 4) && encode_string(s, 3);
    return put(s, "\x08\x00", 2) && encode_integer(s, 2) && put(s, "\x1a\x00", 2);
}

/* Whether go_json.escape_html may change the text. The loop has no branch, so that it is vectorized. */
static bool may_need_escapes(const uint8_t *at, const uint8_t *end) {
    uint8_t found = 0;
    for (; at < end; at++) found |= (*at == '<') | (*at == '>') | (*at == '&') | (*at == 0xE2);
    return found;
}

/* Copies a value's text, with the escapes of go_json.escape_html. */
static bool encode_json_text(struct state *s, unsigned number) {
    const uint8_t *at = s->in;
    uint8_t *content;
    TRY(skip_value(s) && (content = open_field(s, number)));
    if (!may_need_escapes(at, s->in)) return put(s, at, (size_t)(s->in - at)) && close_field(s, content);
    for (; at < s->in; at++) {
        if (*at == '<' || *at == '>' || *at == '&') {
            TRY(put(s, *at == '<' ? "\\u003c" : *at == '>' ? "\\u003e" : "\\u0026", 6));
        } else if (*at == 0xE2 && s->in - at >= 3 && at[1] == 0x80 && (at[2] == 0xA8 || at[2] == 0xA9)) {
            at += 2;
            TRY(put(s, *at == 0xA8 ? "\\u2028" : "\\u2029", 6));
        } else {
            TRY(put_byte(s, *at));
        }
    }
    return close_field(s, content);
}

/* -- messages, lists and maps */

static bool encode_value(struct state *s, const struct row *row);

static bool has_name(const struct state *s, const struct row *row, const uint8_t *name, size_t size) {
    const uint8_t *row_name = s->names + row->name_offset;
    TRY(row->name_size == size);
    if (size > 16 || s->in_end - name < 16) return !memcmp(row_name, name, size);
    /* The table's names are padded for this. */
    return !(to_bits((vector)(load(row_name) != load(name))) & ((1u << size) - 1));
}

/* Rows are sorted by name, as most stored keys are. So the search starts at `hint`, and wraps around. */
static const struct row *find_row(const struct state *s, const struct row *rows, const struct row *hint,
                                  const uint8_t *name, size_t size) {
    for (const struct row *row = hint; row->name_size; row++)
        if (has_name(s, row, name, size)) return row;
    for (const struct row *row = rows; row < hint; row++)
        if (has_name(s, row, name, size)) return row;
    return nullptr;
}

/* The content of a message: its own fields in the order of the keys, and then the inlined structs. */
static bool put_fields(struct state *s, const struct row *rows) {
    const uint8_t *start = s->in;
    const struct row *hint = rows;
    uint32_t inlined_in_use = 0;
    TRY(accept(s, '{'));
    if (accept(s, '}')) return true;
    do {
        const uint8_t *name;
        size_t size;
        TRY(read_plain_string(s, &name, &size) && accept(s, ':'));
        const struct row *row = find_row(s, rows, hint, name, size);
        if (row) hint = row + 1;
        if (row == nullptr) {
            TRY(skip_value(s));
        } else if (row->form == INLINED_KEY) {
            inlined_in_use |= 1u << row->target;
            TRY(skip_value(s));
        } else if (!accept_text(s, "null", 4)) {
            TRY(encode_value(s, row));
            if (row->form == LAST_MESSAGE) return true;
        }
    } while (accept(s, ','));
    TRY(accept(s, '}'));
    while (inlined_in_use && rows->form != INLINED) rows++;
    /* Each reads the object again. No recursive type has inlined structs, so the time stays linear. */
    for (; inlined_in_use; inlined_in_use >>= 1, rows++) {
        if (inlined_in_use & 1) {
            s->in = start;
            TRY(encode_value(s, rows));
        }
    }
    return true;
}

static bool encode_list(struct state *s, const struct row *element) {
    TRY(accept(s, '['));
    if (accept(s, ']')) return true;
    do TRY(encode_value(s, element)); while (accept(s, ','));
    return accept(s, ']');
}

static bool encode_map(struct state *s, unsigned number, const struct row *element) {
    TRY(accept(s, '{'));
    if (accept(s, '}')) return true;
    do {
        uint8_t *entry = open_field(s, number);
        TRY(entry && encode_string(s, 1) && accept(s, ':'));
        TRY(encode_value(s, element) && close_field(s, entry));
    } while (accept(s, ','));
    return accept(s, '}');
}

/* A schema, or a boolean, a list of schemas or a list of strings in the same place. */
static bool put_schema_union(struct state *s, const struct row *row) {
    struct row member = {.target = row->target, .number = 2, .form = MESSAGE};
    if (peek(s) == '{') {
        if (row->form == SCHEMA_OR_BOOL) TRY(put(s, "\x08\x01", 2));
        else member.number = 1;
        return encode_value(s, &member);
    }
    if (peek(s) != '[') return encode_bool(s, 1);
    if (remaining(s) > 1 && s->in[1] == '"') member.form = STRING;
    return encode_list(s, &member);
}

/* The content of a form that is a message in protobuf. */
static bool put_content(struct state *s, const struct row *row) {
    switch (row->form) {
    case TIME: return put_time(s);
    case QUANTITY: return encode_string(s, 1);
    case INT_OR_STRING: return put_int_or_string(s);
    case EMBEDDED_JSON: return encode_json_text(s, 1);
    case MESSAGE: case LAST_MESSAGE: case INLINED: return put_fields(s, s->rows + row->target);
    case WRAPPER: return encode_value(s, s->rows + row->target);
    case SCHEMA_OR_BOOL: case SCHEMA_OR_LIST: return put_schema_union(s, row);
    default: return false;
    }
}

static bool encode_field(struct state *s, const struct row *row) {
    uint8_t *content;
    switch (row->form) {
    case STRING: return encode_string(s, row->number);
    case INTEGER: return encode_integer(s, row->number);
    case BOOL: return encode_bool(s, row->number);
    case DOUBLE: return encode_double(s, row->number);
    case BYTES: return encode_bytes(s, row->number);
    case LIST: return encode_list(s, s->rows + row->target);
    case MAP: return encode_map(s, row->number, s->rows + row->target);
    default: return (content = open_field(s, row->number)) && put_content(s, row) && close_field(s, content);
    }
}

/* All recursion passes through here. */
static bool encode_value(struct state *s, const struct row *row) {
    TRY(++s->depth <= MAX_DEPTH && encode_field(s, row));
    s->depth--;
    return true;
}

/* Writes the message that starts at rows[0] to `output`. Returns its size, DECLINED or OUTPUT_FULL.
 * The sizes are ints, which ctypes passes without a conversion. */
int transcode(const struct row *rows, const uint8_t *names, const uint8_t *text, int text_size,
              uint8_t *output, int capacity) {
    if (text_size < 0 || capacity < 0) return DECLINED;
    struct state s = {rows, names, text, text + text_size, output, output + capacity, 0, false};
    if (put_fields(&s, rows)) return (int)(s.out - output);
    return s.is_output_full ? OUTPUT_FULL : DECLINED;
}
