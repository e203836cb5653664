/* SHA-256 (FIPS 180-4) of many messages of one length, side by side, and Reed-Solomon parity in the same pass over the data.
 * lanes.py is its only caller, and works without it.
 *
 * One message cannot be hashed faster than its chain of rounds allows. Several fill the processor: two with the SHA
 * extensions, eight in the registers of AVX2, sixteen with AVX-512. No branch depends on the data.
 */
#define Py_LIMITED_API 0x030B0000
#include <Python.h>
#include <stdint.h>
#include <string.h>

enum { BLOCK_BYTES = 64, DIGEST_BYTES = 32, LANES_MAX = 16, PREFIX_BYTES_MAX = 63, WITH_GIL_BYTES_MAX = 128 << 10 };
enum { FRAGMENTS_MAX = 128, TABLE_BYTES = 32, VECTOR_BYTES = 64, TILE_BYTES = 256, PARITIES_AT_ONCE = 6, STRIP_ROWS = 4 };
enum { SHORT_ROW_BYTES_MAX = 16 << 10, LONG_ROW_AHEAD_BYTES = 2 << 10 };

typedef uint32_t Lanes[LANES_MAX]; /* one word of each lane; a state is eight of these, so vectors load it as it is */

/* k slots, then m parity fragments. A table has one coefficient's products with the 16 low nibbles, then the 16 high ones. */
typedef struct {
    size_t k, m;
    const uint8_t *tables; /* m rows of k */
    uint8_t *fragments[FRAGMENTS_MAX];
    uint64_t *matrices; /* the same coefficients for GFNI */
} Stripe;

typedef struct Kernel {
    const char *name;
    size_t lanes;
    void (*compress)(Lanes *state, const uint8_t *const *data, size_t blocks, size_t ahead);
    void (*code)(const Stripe *stripe, size_t from, size_t to); /* NULL where the processor has no AVX2 */
    const struct Kernel *narrower; /* faster for so few rows as it has lanes; may be NULL */
} Kernel;

static const Kernel *kernels[3]; /* that this processor runs, the fastest first */
static Py_ssize_t kernel_count;

static const uint32_t START[8] = {
    0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19,
};

#if defined(__x86_64__) && defined(__GNUC__)
#include <cpuid.h>
#include <immintrin.h>

static const uint32_t K[64] = {
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5,
    0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174,
    0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa, 0x5cb0a9dc, 0x76f988da,
    0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967,
    0x27b70a85, 0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85,
    0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070,
    0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
    0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2,
};

#define INLINED static inline __attribute__((always_inline))
#define UNROLLED _Pragma("GCC unroll 64")
#define PREFETCH(row, at) __builtin_prefetch((const void *)((uintptr_t)(row) + (at)), 0, 2) /* may lie beyond the row */
#define LOAD(at) _mm_loadu_si128((const __m128i *)(at))
#define BIG_ENDIAN_WORDS _mm_set_epi8(12, 13, 14, 15, 8, 9, 10, 11, 4, 5, 6, 7, 0, 1, 2, 3)

typedef uint32_t FourWords __attribute__((vector_size(16)));

__attribute__((target("sha,sse4.1"), noinline))
static void compress_sha(Lanes *state, const uint8_t *const *data, size_t blocks, size_t ahead)
{
    __m128i abef[2], cdgh[2], w[2][4];
    UNROLLED for (int lane = 0; lane < 2; lane++) {
        abef[lane] = _mm_set_epi32(state[0][lane], state[1][lane], state[4][lane], state[5][lane]);
        cdgh[lane] = _mm_set_epi32(state[2][lane], state[3][lane], state[6][lane], state[7][lane]);
    }
    for (size_t at = 0; at < blocks * BLOCK_BYTES; at += BLOCK_BYTES) {
        const __m128i abef_before[2] = {abef[0], abef[1]}, cdgh_before[2] = {cdgh[0], cdgh[1]};
        PREFETCH(data[0], at + ahead), PREFETCH(data[1], at + ahead);
        UNROLLED for (int i = 0; i < 16; i++) { /* four rounds each */
            UNROLLED for (int lane = 0; lane < 2; lane++) {
                __m128i *m = w[lane];
                if (i < 4) {
                    m[i] = _mm_shuffle_epi8(LOAD(data[lane] + at + 16 * i), BIG_ENDIAN_WORDS);
                } else {
                    __m128i early = _mm_sha256msg1_epu32(m[i % 4], m[(i + 1) % 4]);
                    __m128i seventh = _mm_alignr_epi8(m[(i + 3) % 4], m[(i + 2) % 4], 4);
                    m[i % 4] = _mm_sha256msg2_epu32(_mm_add_epi32(early, seventh), m[(i + 3) % 4]);
                }
                __m128i sum = _mm_add_epi32(m[i % 4], LOAD(K + 4 * i));
                cdgh[lane] = _mm_sha256rnds2_epu32(cdgh[lane], abef[lane], sum);
                abef[lane] = _mm_sha256rnds2_epu32(abef[lane], cdgh[lane], _mm_shuffle_epi32(sum, 0x0e));
            }
        }
        UNROLLED for (int lane = 0; lane < 2; lane++) {
            abef[lane] = _mm_add_epi32(abef[lane], abef_before[lane]);
            cdgh[lane] = _mm_add_epi32(cdgh[lane], cdgh_before[lane]);
        }
    }
    UNROLLED for (int lane = 0; lane < 2; lane++) {
        const FourWords x = (FourWords)abef[lane], y = (FourWords)cdgh[lane];
        state[0][lane] = x[3], state[1][lane] = x[2], state[4][lane] = x[1], state[5][lane] = x[0];
        state[2][lane] = y[3], state[3][lane] = y[2], state[6][lane] = y[1], state[7][lane] = y[0];
    }
}

typedef uint32_t Words __attribute__((vector_size(32))); /* the same word of eight lanes */
#define ROTR(x, n) ((x) >> (n) | (x) << (32 - (n)))

/* Four words of each lane, from byte `at` on. */
__attribute__((target("avx2"))) static inline void gather(Words *w, const uint8_t *const *data, size_t at)
{
    __m256i rows[4];
    UNROLLED for (int lane = 0; lane < 4; lane++) {
        __m256i both = _mm256_set_m128i(LOAD(data[lane + 4] + at), LOAD(data[lane] + at));
        rows[lane] = _mm256_shuffle_epi8(both, _mm256_broadcastsi128_si256(BIG_ENDIAN_WORDS));
    }
    __m256i low01 = _mm256_unpacklo_epi32(rows[0], rows[1]), high01 = _mm256_unpackhi_epi32(rows[0], rows[1]);
    __m256i low23 = _mm256_unpacklo_epi32(rows[2], rows[3]), high23 = _mm256_unpackhi_epi32(rows[2], rows[3]);
    w[0] = (Words)_mm256_unpacklo_epi64(low01, low23);
    w[1] = (Words)_mm256_unpackhi_epi64(low01, low23);
    w[2] = (Words)_mm256_unpacklo_epi64(high01, high23);
    w[3] = (Words)_mm256_unpackhi_epi64(high01, high23);
}

__attribute__((target("avx2"))) INLINED void gather_eight(Words *w, const uint8_t *const *data, size_t at)
{
    UNROLLED for (int i = 0; i < 16; i += 4)
        gather(w + i, data, at + 4 * i);
}

typedef uint32_t WideWords __attribute__((vector_size(64))); /* of sixteen lanes */
#define AVX512 __attribute__((target("avx512f,avx512bw,avx512vl")))

/* One block of each lane: a transposition of 16 by 16 words, first within the registers' quarters and then of the quarters. */
AVX512 INLINED void gather_sixteen(WideWords *w, const uint8_t *const *data, size_t at)
{
    __m512i fours[4][4];
    UNROLLED for (int group = 0; group < 4; group++) {
        __m512i rows[4];
        UNROLLED for (int i = 0; i < 4; i++) {
            const uint8_t *block = data[4 * group + i] + at;
            __builtin_prefetch((const void *)((uintptr_t)block + 2 * BLOCK_BYTES));
            rows[i] = _mm512_shuffle_epi8(_mm512_loadu_si512(block), _mm512_broadcast_i32x4(BIG_ENDIAN_WORDS));
        }
        __m512i low01 = _mm512_unpacklo_epi32(rows[0], rows[1]), high01 = _mm512_unpackhi_epi32(rows[0], rows[1]);
        __m512i low23 = _mm512_unpacklo_epi32(rows[2], rows[3]), high23 = _mm512_unpackhi_epi32(rows[2], rows[3]);
        fours[0][group] = _mm512_unpacklo_epi64(low01, low23);
        fours[1][group] = _mm512_unpackhi_epi64(low01, low23);
        fours[2][group] = _mm512_unpacklo_epi64(high01, high23);
        fours[3][group] = _mm512_unpackhi_epi64(high01, high23);
    }
    UNROLLED for (int i = 0; i < 4; i++) {
        const __m512i *four = fours[i];
        __m512i even01 = _mm512_shuffle_i32x4(four[0], four[1], 0x88), odd01 = _mm512_shuffle_i32x4(four[0], four[1], 0xdd);
        __m512i even23 = _mm512_shuffle_i32x4(four[2], four[3], 0x88), odd23 = _mm512_shuffle_i32x4(four[2], four[3], 0xdd);
        w[i] = (WideWords)_mm512_shuffle_i32x4(even01, even23, 0x88);
        w[i + 4] = (WideWords)_mm512_shuffle_i32x4(odd01, odd23, 0x88);
        w[i + 8] = (WideWords)_mm512_shuffle_i32x4(even01, even23, 0xdd);
        w[i + 12] = (WideWords)_mm512_shuffle_i32x4(odd01, odd23, 0xdd);
    }
}

#define MAJORITY(a, b, c) (b ^ ((a ^ b) & (b ^ c))) /* shares a term with the next round, which pays only without AVX-512 */
#define MAJORITY_EIGHT(a, b, c) (Words) _mm256_ternarylogic_epi32((__m256i)a, (__m256i)b, (__m256i)c, 0xe8)
#define MAJORITY_SIXTEEN(a, b, c) (WideWords) _mm512_ternarylogic_epi32((__m512i)a, (__m512i)b, (__m512i)c, 0xe8)

/* The body of a kernel that has each word of all lanes in one Vector. With AVX-512 the compiler makes one instruction of a
 * rotation, and one of any function of three words. */
#define COMPRESS_VECTORS(Vector, gather_block, majority)                                                                       \
    Vector s[8], w[16];                                                                                                        \
    UNROLLED for (int i = 0; i < 8; i++)                                                                                       \
        memcpy(&s[i], state[i], sizeof(Vector));                                                                               \
    for (size_t at = 0; at < blocks * BLOCK_BYTES; at += BLOCK_BYTES) {                                                        \
        Vector a = s[0], b = s[1], c = s[2], d = s[3], e = s[4], f = s[5], g = s[6], h = s[7];                                 \
        const uint32_t *k = K;                                                                                                 \
        __asm__ volatile("" : "+r"(k)); /* loading a constant is free, but spreading an immediate one takes a vector unit */   \
        gather_block(w, data, at);                                                                                             \
        UNROLLED for (int t = 0; t < 64; t++) {                                                                                \
            if (t % 4 == 0 && t / 4 < (int)(sizeof(Vector) / sizeof *k))                                                       \
                PREFETCH(data[t / 4], at + ahead);                                                                             \
            if (t >= 16) {                                                                                                     \
                Vector x = w[(t - 15) % 16], y = w[(t - 2) % 16];                                                              \
                w[t % 16] += (ROTR(x, 7) ^ ROTR(x, 18) ^ x >> 3) + w[(t - 7) % 16] + (ROTR(y, 17) ^ ROTR(y, 19) ^ y >> 10);    \
            }                                                                                                                  \
            Vector t1 = h + (ROTR(e, 6) ^ ROTR(e, 11) ^ ROTR(e, 25)) + ((e & f) ^ (~e & g)) + k[t] + w[t % 16];                \
            Vector t2 = (ROTR(a, 2) ^ ROTR(a, 13) ^ ROTR(a, 22)) + majority(a, b, c);                                          \
            h = g, g = f, f = e, e = d + t1, d = c, c = b, b = a, a = t1 + t2;                                                 \
        }                                                                                                                      \
        s[0] += a, s[1] += b, s[2] += c, s[3] += d, s[4] += e, s[5] += f, s[6] += g, s[7] += h;                                \
    }                                                                                                                          \
    UNROLLED for (int i = 0; i < 8; i++)                                                                                       \
        memcpy(state[i], &s[i], sizeof(Vector));

__attribute__((target("avx2"))) static void compress_avx2(Lanes *state, const uint8_t *const *data, size_t blocks, size_t ahead)
{
    COMPRESS_VECTORS(Words, gather_eight, MAJORITY)
}

AVX512 static void compress_avx512_eight(Lanes *state, const uint8_t *const *data, size_t blocks, size_t ahead)
{
    COMPRESS_VECTORS(Words, gather_eight, MAJORITY_EIGHT)
}

AVX512 static void compress_avx512(Lanes *state, const uint8_t *const *data, size_t blocks, size_t ahead)
{
    COMPRESS_VECTORS(WideWords, gather_sixteen, MAJORITY_SIXTEEN)
}

/* The SHA instructions have only the old encoding, 2.5 times slower after ISA-L's CRC has left the wide registers in use. */
__attribute__((target("avx")))
static void compress_sha_after_avx(Lanes *state, const uint8_t *const *data, size_t blocks, size_t ahead)
{
    _mm256_zeroupper();
    compress_sha(state, data, blocks, ahead);
}

typedef struct {
    const uint8_t *tables;
    const uint64_t *matrices;
    uint8_t *parity;
} Row;

/* 32 bytes of a slot times the row's coefficient for it. */
__attribute__((target("avx2"))) static inline __m256i times_avx2(Row row, size_t slot, __m256i bytes)
{
    const __m256i nibble = _mm256_set1_epi8(0x0f);
    const uint8_t *table = row.tables + slot * TABLE_BYTES;
    return _mm256_shuffle_epi8(_mm256_broadcastsi128_si256(LOAD(table)), bytes & nibble) ^
           _mm256_shuffle_epi8(_mm256_broadcastsi128_si256(LOAD(table + 16)), _mm256_srli_epi16(bytes, 4) & nibble);
}

__attribute__((target("avx2,gfni"))) static inline __m256i times_gfni(Row row, size_t slot, __m256i bytes)
{
    return _mm256_gf2p8affine_epi64_epi8(bytes, _mm256_set1_epi64x(row.matrices[slot]), 0);
}

AVX512 static inline __m512i times_avx512(Row row, size_t slot, __m512i bytes)
{
    const __m512i nibble = _mm512_set1_epi8(0x0f);
    const uint8_t *table = row.tables + slot * TABLE_BYTES;
    return _mm512_shuffle_epi8(_mm512_broadcast_i32x4(LOAD(table)), bytes & nibble) ^
           _mm512_shuffle_epi8(_mm512_broadcast_i32x4(LOAD(table + 16)), _mm512_srli_epi16(bytes, 4) & nibble);
}

/* Computes `count` parity rows of a tile, from row `first` on. Rows beyond the stripe's last repeat it. `count` must be a
 * constant, so that the sums stay in registers. */
#define CODE_GROUP(Vector, times, count)                                                                                       \
    do {                                                                                                                       \
        Row rows[count];                                                                                                       \
        UNROLLED for (int i = 0; i < count; i++) {                                                                             \
            const size_t row = first + i < m ? first + i : m - 1;                                                              \
            rows[i] = (Row){stripe->tables + row * k * TABLE_BYTES, stripe->matrices + row * k, stripe->fragments[k + row]};   \
        }                                                                                                                      \
        for (size_t at = 0; at < size; at += sizeof(Vector)) {                                                                 \
            Vector sums[count] = {{0}};                                                                                        \
            for (size_t slot = 0; slot < k; slot++) {                                                                          \
                Vector bytes;                                                                                                  \
                memcpy(&bytes, tile[slot] + at, sizeof bytes);                                                                 \
                UNROLLED for (int i = 0; i < count; i++)                                                                       \
                    sums[i] ^= times(rows[i], slot, bytes);                                                                    \
            }                                                                                                                  \
            UNROLLED for (int i = 0; i < count; i++)                                                                           \
                memcpy(rows[i].parity + from + at, &sums[i], sizeof(Vector));                                                  \
        }                                                                                                                      \
    } while (0)

/* The body of a coder: the parity of columns [from, to), a multiple of VECTOR_BYTES. A repair mostly needs one to three rows.
 *
 * Every group of rows reads all k slots. Slots tend to start at the same offset in a page, so more than a few of them evict
 * each other from the first-level cache. The columns are therefore copied into one tile first. */
#define CODE_TILES(Vector, times)                                                                                              \
    const size_t k = stripe->k, m = stripe->m;                                                                                 \
    _Alignas(VECTOR_BYTES) uint8_t tile[FRAGMENTS_MAX][TILE_BYTES];                                                            \
    for (size_t size; from < to; from += size) {                                                                               \
        size = to - from < TILE_BYTES ? to - from : TILE_BYTES;                                                                \
        for (size_t slot = 0; slot < k; slot++) {                                                                              \
            for (size_t at = 0; at < size; at += VECTOR_BYTES) {                                                               \
                PREFETCH(stripe->fragments[slot], from + at + TILE_BYTES);                                                     \
                memcpy(tile[slot] + at, stripe->fragments[slot] + from + at, VECTOR_BYTES);                                    \
            }                                                                                                                  \
        }                                                                                                                      \
        for (size_t first = 0; first < m; first += PARITIES_AT_ONCE) {                                                         \
            if (m - first == 1)                                                                                                \
                CODE_GROUP(Vector, times, 1);                                                                                  \
            else if (m - first == 2)                                                                                           \
                CODE_GROUP(Vector, times, 2);                                                                                  \
            else if (m - first == 3)                                                                                           \
                CODE_GROUP(Vector, times, 3);                                                                                  \
            else                                                                                                               \
                CODE_GROUP(Vector, times, PARITIES_AT_ONCE);                                                                   \
        }                                                                                                                      \
    }

__attribute__((target("avx2"))) static void code_avx2(const Stripe *stripe, size_t from, size_t to)
{
    CODE_TILES(__m256i, times_avx2)
}

__attribute__((target("avx2,gfni"))) static void code_gfni(const Stripe *stripe, size_t from, size_t to)
{
    CODE_TILES(__m256i, times_gfni)
}

AVX512 static void code_avx512(const Stripe *stripe, size_t from, size_t to)
{
    CODE_TILES(__m512i, times_avx512)
}

/* Intel's SHA extensions are slower than its AVX-512, and AMD's are not. The AVX2 kernel never codes with GFNI or AVX-512, so
 * that a processor that has them runs the tests of both coders. */
static void find_kernels(void)
{
    static Kernel sha, avx2, eight, avx512;
    unsigned a, b = 0, c = 0, d;
    __get_cpuid_count(7, 0, &a, &b, &c, &d);
    const int has_avx2 = __builtin_cpu_supports("avx2"), has_sha = (b & bit_SHA) && __builtin_cpu_supports("sse4.1");
    const int has_avx512 = has_avx2 && __builtin_cpu_supports("avx512f") && __builtin_cpu_supports("avx512bw") &&
                           __builtin_cpu_supports("avx512vl");
    const int is_avx512_first = __builtin_cpu_is("intel");
    sha = (Kernel){"sha", 2, __builtin_cpu_supports("avx") ? compress_sha_after_avx : compress_sha,
                   !has_avx2 ? NULL : c & bit_GFNI ? code_gfni : has_avx512 ? code_avx512 : code_avx2, NULL};
    avx2 = (Kernel){"avx2", 8, compress_avx2, code_avx2, NULL};
    eight = (Kernel){"avx512", 8, compress_avx512_eight, sha.code, has_sha ? &sha : NULL};
    avx512 = (Kernel){"avx512", 16, compress_avx512, sha.code, &eight};
    kernel_count = 0;
    if (has_avx512 && is_avx512_first)
        kernels[kernel_count++] = &avx512;
    if (has_sha)
        kernels[kernel_count++] = &sha;
    if (has_avx512 && !is_avx512_first)
        kernels[kernel_count++] = &avx512;
    if (has_avx2)
        kernels[kernel_count++] = &avx2;
}
#else
static void find_kernels(void) {}
#endif

typedef struct {
    const uint8_t *prefix;
    size_t prefix_bytes, width;
    size_t ahead_bytes; /* from a byte that is hashed to one that is needed soon, and is fetched meanwhile */
} Shape;

/* One message for each lane; the first `wanted` digests are written. Only the first block and the padded end are copied. */
static void hash_lanes(const Kernel *kernel, Shape shape, const uint8_t *const *rows, size_t wanted, uint8_t *const *digests)
{
    Lanes state[8];
    uint8_t copies[LANES_MAX][2 * BLOCK_BYTES];
    const uint8_t *copied[LANES_MAX], *middle[LANES_MAX];
    const size_t total = shape.prefix_bytes + shape.width, whole = total / BLOCK_BYTES, rest = total % BLOCK_BYTES;
    const size_t first = whole ? BLOCK_BYTES - shape.prefix_bytes : shape.width;
    const size_t end = rest + 9 <= BLOCK_BYTES ? BLOCK_BYTES : 2 * BLOCK_BYTES;

    for (int word = 0; word < 8; word++)
        for (int lane = 0; lane < LANES_MAX; lane++)
            state[word][lane] = START[word];
    for (size_t lane = 0; lane < kernel->lanes; lane++) {
        memcpy(copies[lane], shape.prefix, shape.prefix_bytes);
        memcpy(copies[lane] + shape.prefix_bytes, rows[lane], first);
        copied[lane] = copies[lane];
        middle[lane] = rows[lane] + first;
    }
    if (whole) {
        kernel->compress(state, copied, 1, 0);
        kernel->compress(state, middle, whole - 1, shape.ahead_bytes);
    }
    for (size_t lane = 0; lane < kernel->lanes; lane++) {
        if (whole)
            memcpy(copies[lane], rows[lane] + shape.width - rest, rest);
        memset(copies[lane] + rest, 0, end - rest);
        copies[lane][rest] = 0x80;
        for (int i = 0; i < 8; i++)
            copies[lane][end - 1 - i] = (uint8_t)((uint64_t)total * 8 >> 8 * i);
    }
    kernel->compress(state, copied, end / BLOCK_BYTES, 0);
    for (size_t lane = 0; lane < wanted; lane++) {
        uint8_t *out = digests[lane];
        for (int i = 0; i < 8; i++, out += 4) {
            const uint32_t word = state[i][lane];
            out[0] = word >> 24, out[1] = word >> 16, out[2] = word >> 8, out[3] = word;
        }
    }
}

/* Rows that wait until every lane has one, and where their digests go. */
typedef struct {
    const Kernel *kernel;
    Shape shape;
    size_t filled;
    const uint8_t *rows[LANES_MAX];
    uint8_t *digests[LANES_MAX];
} Queue;

/* Lanes that are left over repeat the first. */
static void flush(Queue *queue)
{
    if (!queue->filled)
        return;
    const Kernel *kernel = queue->kernel;
    while (kernel->narrower && queue->filled <= kernel->narrower->lanes)
        kernel = kernel->narrower;
    for (size_t lane = queue->filled; lane < kernel->lanes; lane++)
        queue->rows[lane] = queue->rows[0];
    hash_lanes(kernel, queue->shape, queue->rows, queue->filled, queue->digests);
    queue->filled = 0;
}

static void push(Queue *queue, const uint8_t *row, uint8_t *digest)
{
    queue->rows[queue->filled] = row;
    queue->digests[queue->filled] = digest;
    if (++queue->filled == queue->kernel->lanes)
        flush(queue);
}

/* Every whole row of every buffer, in order. */
static void hash_buffers(const Kernel *kernel, Shape shape, const Py_buffer *buffers, Py_ssize_t count, uint8_t *out)
{
    shape.ahead_bytes = shape.width > SHORT_ROW_BYTES_MAX ? LONG_ROW_AHEAD_BYTES : kernel->lanes * shape.width;
    Queue queue = {.kernel = kernel, .shape = shape};
    for (Py_ssize_t i = 0; i < count; i++)
        for (size_t row = 0; row < (size_t)buffers[i].len / shape.width; row++, out += DIGEST_BYTES)
            push(&queue, (const uint8_t *)buffers[i].buf + row * shape.width, out);
    flush(&queue);
}

/* The matrix that multiplies by a table's coefficient: bit j of byte 7 - i is bit i of the product with 1 << j. */
static uint64_t matrix_of(const uint8_t *table)
{
    uint64_t matrix = 0;
    for (int j = 0; j < 8; j++) {
        const uint8_t product = j < 4 ? table[1 << j] : table[16 + (1 << (j - 4))];
        for (int i = 0; i < 8; i++)
            matrix |= (uint64_t)(product >> i & 1) << (8 * (7 - i) + j);
    }
    return matrix;
}

static void code_columns(const Kernel *kernel, const Stripe *stripe, size_t from, size_t to)
{
    const size_t rest = to - (to - from) % VECTOR_BYTES;
    kernel->code(stripe, from, rest);
    for (size_t row = 0; row < stripe->m; row++) {
        for (size_t at = rest; at < to; at++) {
            uint8_t sum = 0;
            for (size_t slot = 0; slot < stripe->k; slot++) {
                const uint8_t *table = stripe->tables + (row * stripe->k + slot) * TABLE_BYTES;
                sum ^= table[stripe->fragments[slot][at] & 15] ^ table[16 + (stripe->fragments[slot][at] >> 4)];
            }
            stripe->fragments[stripe->k + row][at] = sum;
        }
    }
}

/* Strip by strip, so that rows are hashed while they are in the processor's cache. Digests are ordered as by `hash_buffers`. */
static void code_and_hash(const Kernel *kernel, Shape shape, const Stripe *stripe, size_t length, uint8_t *out)
{
    shape.ahead_bytes = STRIP_ROWS * shape.width;
    Queue queue = {.kernel = kernel, .shape = shape};
    const size_t rows = length / shape.width;
    for (size_t first = 0; first < rows; first += STRIP_ROWS) {
        const size_t end = first + STRIP_ROWS < rows ? first + STRIP_ROWS : rows;
        code_columns(kernel, stripe, first * shape.width, end * shape.width);
        for (size_t i = 0; i < stripe->k + stripe->m; i++)
            for (size_t row = first; row < end; row++)
                push(&queue, stripe->fragments[i] + row * shape.width, out + (i * rows + row) * DIGEST_BYTES);
    }
    flush(&queue);
    code_columns(kernel, stripe, rows * shape.width, length);
}

static PyObject *hash_rows(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *given, *prefix, *digests = NULL;
    Py_ssize_t kernel, width, taken = 0, rows = 0;
    if (!PyArg_ParseTuple(arguments, "nO!nS", &kernel, &PyTuple_Type, &given, &width, &prefix))
        return NULL;
    if (kernel < 0 || kernel >= kernel_count || width < 1 || PyBytes_Size(prefix) > PREFIX_BYTES_MAX)
        return PyErr_Format(PyExc_ValueError, "no such kernel, width or prefix");
    const Shape shape = {(const uint8_t *)PyBytes_AsString(prefix), PyBytes_Size(prefix), width, 0};
    const Py_ssize_t count = PyTuple_Size(given);
    Py_buffer *buffers = PyMem_Calloc(count + 1, sizeof *buffers);
    if (!buffers)
        return PyErr_NoMemory();
    while (taken < count) {
        if (PyObject_GetBuffer(PyTuple_GetItem(given, taken), &buffers[taken], PyBUF_SIMPLE) < 0)
            goto release;
        Py_ssize_t more = buffers[taken++].len / width;
        if (more > PY_SSIZE_T_MAX / DIGEST_BYTES - rows) {
            PyErr_NoMemory();
            goto release;
        }
        rows += more;
    }
    digests = PyBytes_FromStringAndSize(NULL, rows * DIGEST_BYTES);
    if (digests) {
        uint8_t *out = (uint8_t *)PyBytes_AsString(digests);
        PyThreadState *thread = rows > WITH_GIL_BYTES_MAX / width ? PyEval_SaveThread() : NULL;
        hash_buffers(kernels[kernel], shape, buffers, count, out);
        if (thread)
            PyEval_RestoreThread(thread);
    }
release:
    while (taken)
        PyBuffer_Release(&buffers[--taken]);
    PyMem_Free(buffers);
    return digests;
}

/* (kernel, digests, prefix) -> the root of their Merkle tree: pairs are hashed, level by level, and an odd last one is promoted */
static PyObject *tree_root(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *leaves, *prefix;
    Py_ssize_t kernel;
    if (!PyArg_ParseTuple(arguments, "nSS", &kernel, &leaves, &prefix))
        return NULL;
    Py_ssize_t size = PyBytes_Size(leaves);
    if (kernel < 0 || kernel >= kernel_count || !size || size % DIGEST_BYTES || PyBytes_Size(prefix) > PREFIX_BYTES_MAX)
        return PyErr_Format(PyExc_ValueError, "no such kernel, digests or prefix");
    const Shape shape = {(const uint8_t *)PyBytes_AsString(prefix), PyBytes_Size(prefix), 2 * DIGEST_BYTES, 0};
    uint8_t *level = PyMem_Malloc(size);
    if (!level)
        return PyErr_NoMemory();
    memcpy(level, PyBytes_AsString(leaves), size);
    while (size > DIGEST_BYTES) { /* in place: a digest is written only over rows that have been read */
        const Py_ssize_t odd = size % shape.width, paired = (size - odd) / 2;
        hash_buffers(kernels[kernel], shape, &(Py_buffer){.buf = level, .len = size}, 1, level);
        memmove(level + paired, level + size - odd, odd);
        size = paired + odd;
    }
    PyObject *root = PyBytes_FromStringAndSize((const char *)level, DIGEST_BYTES);
    PyMem_Free(level);
    return root;
}

/* (kernel, slots, tables, width, prefix) -> (the parity fragments, the digests of all fragments' whole rows) */
static PyObject *code_rows(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *slots, *tables, *prefix, *parity = NULL, *digests, *result = NULL;
    Py_ssize_t kernel, width;
    if (!PyArg_ParseTuple(arguments, "nO!SnS", &kernel, &PyTuple_Type, &slots, &tables, &width, &prefix))
        return NULL;
    if (kernel < 0 || kernel >= kernel_count || !kernels[kernel]->code || width < 1 || PyBytes_Size(prefix) > PREFIX_BYTES_MAX)
        return PyErr_Format(PyExc_ValueError, "no such kernel, width or prefix");
    const size_t k = PyTuple_Size(slots), table_bytes = PyBytes_Size(tables), m = k ? table_bytes / (k * TABLE_BYTES) : 0;
    if (!k || k + m > FRAGMENTS_MAX || table_bytes != m * k * TABLE_BYTES)
        return PyErr_Format(PyExc_ValueError, "the tables do not fit the slots");
    Stripe stripe = {.k = k, .m = m, .tables = (const uint8_t *)PyBytes_AsString(tables)};
    Py_buffer buffers[FRAGMENTS_MAX];
    size_t taken = 0;
    while (taken < k) {
        if (PyObject_GetBuffer(PyTuple_GetItem(slots, taken), &buffers[taken], PyBUF_SIMPLE) < 0)
            goto release;
        const Py_buffer *slot = &buffers[taken];
        stripe.fragments[taken++] = slot->buf;
        if (!slot->len || slot->len != buffers[0].len) {
            PyErr_Format(PyExc_ValueError, "slots are empty or of unequal length");
            goto release;
        }
    }
    const Py_ssize_t length = buffers[0].len;
    stripe.matrices = PyMem_Calloc(m * k + 1, sizeof *stripe.matrices);
    if (!stripe.matrices || length / width > PY_SSIZE_T_MAX / (DIGEST_BYTES * FRAGMENTS_MAX)) {
        PyErr_NoMemory();
        goto release;
    }
    for (size_t i = 0; i < m * k; i++)
        stripe.matrices[i] = matrix_of(stripe.tables + i * TABLE_BYTES);
    if (!(parity = PyTuple_New(m)))
        goto release;
    for (size_t i = 0; i < m; i++) {
        PyObject *fragment = PyBytes_FromStringAndSize(NULL, length);
        if (!fragment || PyTuple_SetItem(parity, i, fragment) < 0)
            goto release;
        stripe.fragments[k + i] = (uint8_t *)PyBytes_AsString(fragment);
    }
    if ((digests = PyBytes_FromStringAndSize(NULL, length / width * (k + m) * DIGEST_BYTES))) {
        const Shape shape = {(const uint8_t *)PyBytes_AsString(prefix), PyBytes_Size(prefix), width, 0};
        uint8_t *out = (uint8_t *)PyBytes_AsString(digests);
        PyThreadState *thread = (size_t)length > WITH_GIL_BYTES_MAX / (k + m) ? PyEval_SaveThread() : NULL;
        code_and_hash(kernels[kernel], shape, &stripe, length, out);
        if (thread)
            PyEval_RestoreThread(thread);
        result = PyTuple_Pack(2, parity, digests);
        Py_DECREF(digests);
    }
release:
    while (taken)
        PyBuffer_Release(&buffers[--taken]);
    PyMem_Free(stripe.matrices);
    Py_XDECREF(parity);
    return result;
}

static PyObject *has_coder(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(nothing))
{
    return PyBool_FromLong(kernel_count && kernels[0]->code);
}

static PyObject *list_kernels(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(nothing))
{
    PyObject *list = PyList_New(kernel_count);
    for (Py_ssize_t i = 0; list && i < kernel_count; i++) {
        PyObject *entry = Py_BuildValue("sn", kernels[i]->name, (Py_ssize_t)kernels[i]->lanes);
        if (!entry || PyList_SetItem(list, i, entry) < 0)
            Py_CLEAR(list);
    }
    return list;
}

static PyMethodDef methods[] = {
    {"hash_rows", hash_rows, METH_VARARGS, NULL},
    {"tree_root", tree_root, METH_VARARGS, NULL},
    {"code_rows", code_rows, METH_VARARGS, NULL},
    {"has_coder", has_coder, METH_NOARGS, NULL},
    {"kernels", list_kernels, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_lanes", .m_size = -1, .m_methods = methods};

PyMODINIT_FUNC PyInit__lanes(void)
{
    find_kernels();
    return PyModule_Create(&definition);
}
