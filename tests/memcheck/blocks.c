// Lets valgrind see each object of the JavaScript engine as an allocation of its own.
//
// QuickJS takes small blocks from pools of 4 KiB, in which valgrind cannot tell a freed block from a living one. These
// wrappers send each block along the engine's path for large ones. They wrap static functions, which a debug build keeps.

#include <stddef.h>
#include <stdlib.h>
#include <valgrind/valgrind.h>

// Makes a size look large on its way from `js_arena_malloc` to `arena_malloc_large`.
#define LOOKS_LARGE ((size_t)1 << 62)

// The engine would take a block of this size from a pool.
#define SMALL_SIZE 64

static __thread void *last_small_block;

// With this variable, the wrappers read a small block after the engine has freed it. `run` expects valgrind's report.
static int plants_fault;

__attribute__((constructor)) static void read_variables(void) {
    plants_fault = getenv("DGATE_PLANT_USE_AFTER_FREE") != NULL;
}

void *I_WRAP_SONAME_FNNAME_ZU(NONE, js_arena_malloc)(void *runtime, size_t size) {
    OrigFn original;
    void *block;
    VALGRIND_GET_ORIG_FN(original);
    CALL_FN_W_WW(block, original, runtime, size == 0 ? 0 : size | LOOKS_LARGE);
    if (size > 0 && size <= SMALL_SIZE) {
        last_small_block = block;
    }
    return block;
}

void *I_WRAP_SONAME_FNNAME_ZU(NONE, arena_malloc_large)(void *runtime, size_t size) {
    OrigFn original;
    void *block;
    VALGRIND_GET_ORIG_FN(original);
    CALL_FN_W_WW(block, original, runtime, size & ~LOOKS_LARGE);
    return block;
}

void I_WRAP_SONAME_FNNAME_ZU(NONE, js_arena_free)(void *runtime, void *block) {
    OrigFn original;
    VALGRIND_GET_ORIG_FN(original);
    CALL_FN_v_WW(original, runtime, block);
    if (plants_fault && block != NULL && block == last_small_block) {
        static volatile char freed_byte;
        freed_byte += *(volatile char *)block;
    }
}
