/* Moves data between a buffer and the socket of an established TLS connection, many records at a time and without the GIL.
 * tls_records.py is its only caller, and works without it.
 *
 * All of TLS stays in OpenSSL, in the connection that Python's ssl module made. This file only gives that connection a BIO
 * (OpenSSL's interface to a byte stream) that makes one system call for many records and holds no memory while it is idle.
 * It also shortens the handshake (`omit_issuer`).
 * It calls the library that the ssl module has loaded, so it needs no OpenSSL to build. The declarations are those of
 * OpenSSL 3's stable ABI.
 *
 * A connection belongs to one thread at a time. Overlapping calls into this file are refused; calls of ssl's own methods
 * cannot be seen from here.
 */
#define Py_LIMITED_API 0x030B0000
#include <Python.h>
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#ifndef MSG_NOSIGNAL
#define MSG_NOSIGNAL 0 /* Python ignores SIGPIPE anyway */
#endif

enum { PLAIN_RECORD_BYTES = 16 << 10, RECORD_BYTES = 17 << 10 }; /* the latter: encrypted, with a key update before it */
enum { STAGE_BYTES = 16 * RECORD_BYTES }; /* copying is cheap only within the processor's cache */
enum { READS_PER_CALL_MAX = 256 }; /* two for each record, however little it holds */
enum { MORE, BLOCKED, YIELDED, ENDED, FAILED }; /* as in tls_records.py */

typedef struct ssl_st SSL;
typedef struct bio_st BIO;
typedef struct bio_method_st BIO_METHOD;
enum { SSL_ERROR_WANT_READ = 2, SSL_ERROR_ZERO_RETURN = 6 };
enum { SSL_CTRL_MODE = 33, SSL_MODE_NO_AUTO_CHAIN = 8 };
enum { BIO_FLAGS_READ = 1, BIO_FLAGS_SHOULD_RETRY = 8, BIO_RETRY_FLAGS = 15 };
enum { BIO_CTRL_FLUSH = 11, BIO_TYPE_SOURCE_SINK = 0x400 };

#define OPENSSL_FUNCTIONS(F) \
    F(void *, SSL_get_ex_data, (const SSL *, int)) \
    F(long, SSL_ctrl, (SSL *, int, long, void *)) \
    F(BIO *, SSL_get_rbio, (const SSL *)) \
    F(void, SSL_set_bio, (SSL *, BIO *, BIO *)) \
    F(int, SSL_read_ex, (SSL *, void *, size_t, size_t *)) \
    F(int, SSL_write_ex, (SSL *, const void *, size_t, size_t *)) \
    F(int, SSL_get_error, (const SSL *, int)) \
    F(void, ERR_clear_error, (void)) \
    F(int, BIO_get_new_index, (void)) \
    F(BIO_METHOD *, BIO_meth_new, (int, const char *)) \
    F(int, BIO_meth_set_read, (BIO_METHOD *, int (*)(BIO *, char *, int))) \
    F(int, BIO_meth_set_write, (BIO_METHOD *, int (*)(BIO *, const char *, int))) \
    F(int, BIO_meth_set_ctrl, (BIO_METHOD *, long (*)(BIO *, int, long, void *))) \
    F(int, BIO_meth_set_destroy, (BIO_METHOD *, int (*)(BIO *))) \
    F(BIO *, BIO_new, (const BIO_METHOD *)) \
    F(int, BIO_method_type, (const BIO *)) \
    F(void, BIO_set_init, (BIO *, int)) \
    F(void, BIO_set_data, (BIO *, void *)) \
    F(void *, BIO_get_data, (BIO *)) \
    F(void, BIO_set_flags, (BIO *, int)) \
    F(void, BIO_clear_flags, (BIO *, int))

#define DECLARE(result, name, parameters) static result(*name) parameters;
OPENSSL_FUNCTIONS(DECLARE)

/* The first fields of _ssl._SSLSocket in CPython. `is_as_declared` checks them before `ssl` is followed. */
typedef struct {
    PyObject_HEAD
    PyObject *socket;
    SSL *ssl;
    PyObject *context;
} PythonTls;

static PyObject *python_tls_type;
static BIO_METHOD *method;
static int method_type;

/* Encrypted bytes between OpenSSL and the socket. */
typedef struct {
    char *bytes; /* STAGE_BYTES of them, or NULL */
    size_t start, end;
} Stage;

enum { IDLE = -1 };

typedef struct {
    int descriptor; /* IDLE outside `move`: the socket may then be closed, and its number reused. Changes only with the GIL. */
    size_t wanted_bytes; /* by the current reader: more would have to be kept for the next */
    int reads_left; /* to it */
    Stage in, out;
} Wire;

static int reserve(Stage *stage)
{
    return stage->bytes || (stage->bytes = malloc(STAGE_BYTES));
}

static void release_if_empty(Stage *stage)
{
    if (stage->start == stage->end) {
        free(stage->bytes);
        *stage = (Stage){0};
    }
}

static int failure(void)
{
    return errno == EAGAIN || errno == EWOULDBLOCK || errno == EINTR ? BLOCKED : FAILED;
}

static int flush(Wire *wire)
{
    Stage *out = &wire->out;
    while (out->start < out->end) {
        const ssize_t sent = send(wire->descriptor, out->bytes + out->start, out->end - out->start, MSG_NOSIGNAL);
        if (sent < 0)
            return failure();
        out->start += sent;
    }
    out->start = out->end = 0;
    return MORE;
}

/* Never asks for a retry, which OpenSSL cannot always make after a read in between: `write_records` sees to the room. */
static int wire_write(BIO *bio, const char *bytes, int count)
{
    Stage *out = &((Wire *)BIO_get_data(bio))->out;
    BIO_clear_flags(bio, BIO_RETRY_FLAGS);
    if ((size_t)count > STAGE_BYTES - out->end || !reserve(out))
        return -1;
    memcpy(out->bytes + out->end, bytes, count);
    out->end += count;
    return count;
}

static int ask_for_retry(BIO *bio)
{
    BIO_set_flags(bio, BIO_FLAGS_READ | BIO_FLAGS_SHOULD_RETRY);
    return -1;
}

static int wire_read(BIO *bio, char *bytes, int count)
{
    Wire *wire = BIO_get_data(bio);
    Stage *in = &wire->in;
    BIO_clear_flags(bio, BIO_RETRY_FLAGS);
    if (!wire->reads_left)
        return ask_for_retry(bio);
    wire->reads_left--;
    if (in->start == in->end) {
        if (!reserve(in))
            return -1;
        const size_t wanted = wire->wanted_bytes < RECORD_BYTES ? RECORD_BYTES : wire->wanted_bytes;
        const ssize_t received = recv(wire->descriptor, in->bytes, wanted < STAGE_BYTES ? wanted : STAGE_BYTES, 0);
        if (received <= 0)
            return received && failure() == BLOCKED ? ask_for_retry(bio) : received;
        in->start = 0, in->end = received;
    }
    const size_t given = (size_t)count < in->end - in->start ? (size_t)count : in->end - in->start;
    memcpy(bytes, in->bytes + in->start, given);
    in->start += given;
    return given;
}

/* OpenSSL flushes after alerts and key updates. What cannot be sent then goes out with the next `write_from`. */
static long wire_control(BIO *bio, int command, long Py_UNUSED(number), void *Py_UNUSED(pointer))
{
    Wire *wire = BIO_get_data(bio);
    return command == BIO_CTRL_FLUSH && (wire->descriptor == IDLE || flush(wire) != FAILED);
}

static int wire_destroy(BIO *bio)
{
    Wire *wire = BIO_get_data(bio);
    free(wire->in.bytes);
    free(wire->out.bytes);
    free(wire);
    return 1;
}

static int read_records(SSL *ssl, Wire *wire, const Py_buffer *buffer, size_t *done)
{
    int outcome = MORE;
    wire->reads_left = READS_PER_CALL_MAX;
    for (size_t count; outcome == MORE && (wire->wanted_bytes = buffer->len - *done);) {
        if (SSL_read_ex(ssl, (char *)buffer->buf + *done, wire->wanted_bytes, &count)) {
            *done += count;
        } else {
            const int error = SSL_get_error(ssl, 0), waiting = wire->reads_left ? BLOCKED : YIELDED;
            outcome = error == SSL_ERROR_WANT_READ ? waiting : error == SSL_ERROR_ZERO_RETURN ? ENDED : FAILED;
        }
    }
    wire->reads_left = 0;
    return outcome;
}

static int write_records(SSL *ssl, Wire *wire, const Py_buffer *buffer, size_t *done)
{
    for (size_t left, count; (left = buffer->len - *done); *done += count) {
        const int outcome = wire->out.end + RECORD_BYTES > STAGE_BYTES ? flush(wire) : MORE;
        if (outcome != MORE)
            return outcome;
        if (!SSL_write_ex(ssl, (const char *)buffer->buf + *done, left < PLAIN_RECORD_BYTES ? left : PLAIN_RECORD_BYTES, &count))
            return FAILED;
    }
    return flush(wire);
}

static int is_as_declared(const PythonTls *tls, const PyObject *context)
{
    return tls->context == context && !tls->socket && tls->ssl && SSL_get_ex_data(tls->ssl, 0) == tls;
}

/* NULL unless the connection is attached. */
static Wire *wire_of(const SSL *ssl)
{
    BIO *bio = SSL_get_rbio(ssl);
    return bio && BIO_method_type(bio) == method_type ? BIO_get_data(bio) : NULL;
}

/* (_SSLSocket, its SSLContext, socket's descriptor or -1 if it is closed, buffer) -> (bytes moved, outcome) */
static PyObject *move(PyObject *arguments, const char *format, int (*records)(SSL *, Wire *, const Py_buffer *, size_t *))
{
    PythonTls *tls;
    PyObject *context;
    int descriptor;
    Py_buffer buffer;
    if (!method)
        return PyErr_Format(PyExc_ValueError, "OpenSSL is not loaded");
    if (!PyArg_ParseTuple(arguments, format, python_tls_type, &tls, &context, &descriptor, &buffer))
        return NULL;
    Wire *wire = is_as_declared(tls, context) ? wire_of(tls->ssl) : NULL;
    if (!wire || wire->descriptor != IDLE) {
        PyBuffer_Release(&buffer);
        return PyErr_Format(PyExc_ValueError, "the connection is %s", wire ? "in use by another thread" : "not attached");
    }
    if (descriptor < 0) {
        PyBuffer_Release(&buffer);
        return Py_BuildValue("ii", 0, FAILED);
    }
    wire->descriptor = descriptor;
    size_t done = 0;
    PyThreadState *thread = PyEval_SaveThread();
    ERR_clear_error();
    const int outcome = records(tls->ssl, wire, &buffer, &done);
    ERR_clear_error();
    release_if_empty(&wire->in);
    release_if_empty(&wire->out);
    PyEval_RestoreThread(thread);
    wire->descriptor = IDLE;
    PyBuffer_Release(&buffer);
    return Py_BuildValue("ni", (Py_ssize_t)done, outcome);
}

static PyObject *read_into(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    return move(arguments, "O!Oiw*", read_records);
}

static PyObject *write_from(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    return move(arguments, "O!Oiy*", write_records);
}

/* (_SSLSocket, its SSLContext), before the handshake: send the own certificate alone. Python's ssl cannot set this mode. */
static PyObject *omit_issuer(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PythonTls *tls;
    PyObject *context;
    if (!method)
        Py_RETURN_NONE;
    if (!PyArg_ParseTuple(arguments, "O!O", python_tls_type, &tls, &context))
        return NULL;
    if (is_as_declared(tls, context))
        SSL_ctrl(tls->ssl, SSL_CTRL_MODE, SSL_MODE_NO_AUTO_CHAIN, NULL);
    Py_RETURN_NONE;
}

/* (_SSLSocket, its SSLContext, bytes received and not yet read by TLS) -> whether it can now be used here */
static PyObject *attach(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PythonTls *tls;
    PyObject *context, *early;
    if (!method)
        Py_RETURN_FALSE;
    if (!PyArg_ParseTuple(arguments, "O!OS", python_tls_type, &tls, &context, &early))
        return NULL;
    const size_t early_bytes = PyBytes_Size(early);
    if (!is_as_declared(tls, context) || wire_of(tls->ssl) || early_bytes > STAGE_BYTES)
        Py_RETURN_FALSE;
    Wire *wire = calloc(1, sizeof *wire);
    BIO *bio = wire && reserve(&wire->in) ? BIO_new(method) : NULL;
    if (!bio) {
        free(wire ? wire->in.bytes : NULL);
        free(wire);
        return PyErr_NoMemory();
    }
    wire->descriptor = IDLE;
    memcpy(wire->in.bytes, PyBytes_AsString(early), wire->in.end = early_bytes);
    release_if_empty(&wire->in);
    BIO_set_data(bio, wire);
    BIO_set_init(bio, 1);
    SSL_set_bio(tls->ssl, bio, bio); /* which owns it from now on */
    Py_RETURN_TRUE;
}

/* NULL also if another OpenSSL is visible to the whole process, since the ssl module may then be bound to either. */
static void *find(void *library, const char *name)
{
    void *own = dlsym(library, name), *global = dlsym(RTLD_DEFAULT, name);
    return global && global != own ? NULL : own;
}

/* (path of the _ssl module or None if it is built in, its _SSLSocket type) -> whether its OpenSSL was found */
static PyObject *load(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    const char *path;
    PyObject *type;
    if (!PyArg_ParseTuple(arguments, "zO!", &path, &PyType_Type, &type))
        return NULL;
    if (method)
        Py_RETURN_TRUE;
    void *library = dlopen(path, RTLD_LAZY | RTLD_NOLOAD);
    int is_whole = library != NULL;
#define FIND(result, name, parameters) is_whole = is_whole && (name = (result(*) parameters)find(library, #name));
    OPENSSL_FUNCTIONS(FIND)
    BIO_METHOD *made = is_whole ? BIO_meth_new(method_type = BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "dds") : NULL;
    if (!made)
        Py_RETURN_FALSE;
    BIO_meth_set_read(made, wire_read);
    BIO_meth_set_write(made, wire_write);
    BIO_meth_set_ctrl(made, wire_control);
    BIO_meth_set_destroy(made, wire_destroy);
    python_tls_type = Py_NewRef(type);
    method = made;
    Py_RETURN_TRUE;
}

static PyMethodDef methods[] = {
    {"load", load, METH_VARARGS, NULL},
    {"omit_issuer", omit_issuer, METH_VARARGS, NULL},
    {"attach", attach, METH_VARARGS, NULL},
    {"read_into", read_into, METH_VARARGS, NULL},
    {"write_from", write_from, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_bulk_tls", .m_size = -1, .m_methods = methods};

PyMODINIT_FUNC PyInit__bulk_tls(void)
{
    return PyModule_Create(&definition);
}
