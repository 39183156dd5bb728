/* Changes to Lua 5.1, which includes this file as LUA_USER_H. Each of its source files defines its own name first.
 *
 * - Tables hash objects by serial numbers instead of addresses, so iteration order is the same on all replicas.
 * - Lua counts the bytes that it processes, in a way that does not depend on what earlier scripts have left behind. That includes
 *   the slots that a single step passes, so that no step is much slower than what it counts.
 * - A library function can tell whether its results are used. If not, they need not be the same on all replicas.
 */

#include <stdint.h>
#include <stdlib.h>
#include <string.h>

/* `Counters` in limits.rs. */
struct ringfort_counters {
  uint64_t script;
  uint64_t serials;
  uint64_t bytes;
  uint64_t slot_bytes;
};

#if defined(lapi_c)

__thread struct ringfort_counters ringfort_counters;

struct ringfort_counters *ringfort_lua_counters(void) { return &ringfort_counters; }

#define luaH_next ringfort_next

#else

extern __thread struct ringfort_counters ringfort_counters;

#endif

#if defined(ltable_c)

#include "llimits.h"

/* The low bits of a block's header; `SERIAL_BITS` in limits.rs. The others name the script that allocated it. */
#define RINGFORT_SERIAL_MASK ((UINT64_C(1) << 20) - 1)

/* An object gets its number when it is first hashed. The few that outlive scripts, such as the libraries, all keep 0. The only
 * light userdata that can be a key is NULL. */
static unsigned int ringfort_serial(const void *object) {
  uint64_t *header;
  if (object == NULL) return 0;
  header = (uint64_t *)object - 1;
  if (*header == ringfort_counters.script && *header != 0)
    *header |= 1 + ringfort_counters.serials++ % RINGFORT_SERIAL_MASK;
  return (unsigned int)(*header & RINGFORT_SERIAL_MASK);
}

#undef IntPoint
#define IntPoint(p) ringfort_serial(p)

/* A table, or a new size of it. */
void *luaM_realloc_(lua_State *state, void *block, size_t old_size, size_t size);

static void *ringfort_table_realloc(lua_State *state, void *block, size_t old_size, size_t size) {
  ringfort_counters.bytes += size;
  return luaM_realloc_(state, block, old_size, size);
}

#define luaM_realloc_ ringfort_table_realloc

#endif

#if defined(lapi_c) || defined(lvm_c)

/* A string counts even if it exists already. */
union TString *luaS_newlstr(lua_State *state, const char *bytes, size_t len);

static union TString *ringfort_string(lua_State *state, const char *bytes, size_t len) {
  ringfort_counters.bytes += len;
  return luaS_newlstr(state, bytes, len);
}

#define luaS_newlstr ringfort_string

#endif

#if defined(lvm_c)

static int ringfort_compare(const char *left, const char *right) {
  ringfort_counters.bytes += strlen(left) / 8;
  return strcoll(left, right);
}

#define strcoll ringfort_compare

#endif

#if defined(lstrlib_c)

#define luaL_checkstack ringfort_expect_results

#include <stdio.h>

/* Formatting one value takes as long as 20 instructions. */
#undef sprintf
#define sprintf(...) (ringfort_counters.bytes += ringfort_counters.slot_bytes * 160, (sprintf)(__VA_ARGS__))

#endif

#if defined(lobject_c)

static double ringfort_number(const char *text, char **end) {
  double number = strtod(text, end);
  ringfort_counters.bytes += (uint64_t)(*end - text);
  return number;
}

#undef lua_str2number
#define lua_str2number(text, end) ringfort_number(text, end)

#endif

#if defined(lzio_c)

/* lua.h defines these only after it has included this file. */
struct lua_Debug;
typedef LUA_NUMBER lua_Number;
typedef void (*lua_Hook)(lua_State *state, struct lua_Debug *debug);

#include "lstate.h"
#include "ltable.h"

/* How many results the caller of the running function takes; -1 for all. */
int ringfort_lua_wanted_results(lua_State *state) { return state->ci->nresults; }

/* Passing this many slots takes no longer than the instructions around it. */
#define RINGFORT_FREE_SLOTS 64

/* The number of slots up to and including that of `key`, in the order of `next`. 0 if the table lacks it. */
static int ringfort_slots_through(Table *table, const TValue *key) {
  const TValue *value = luaH_get(table, key);
  if (value == luaO_nilobject) return 0;
  if (value >= table->array && value < table->array + table->sizearray) return (int)(value - table->array) + 1;
  return table->sizearray + (int)((const Node *)value - table->node) + 1;
}

/* A table does not shrink when its elements are removed, so `next` may pass any number of empty slots. */
int ringfort_next(lua_State *state, Table *table, StkId key) {
  int all = table->sizearray + sizenode(table), from, has_more;
  if (all <= RINGFORT_FREE_SLOTS) return luaH_next(state, table, key);
  from = ringfort_slots_through(table, key);
  has_more = luaH_next(state, table, key);
  ringfort_counters.bytes += ringfort_counters.slot_bytes * ((has_more ? ringfort_slots_through(table, key) : all) - from);
  return has_more;
}

void luaL_checkstack(lua_State *state, int slots, const char *message);

/* `string.byte` returns thousands of values at once. */
void ringfort_expect_results(lua_State *state, int slots, const char *message) {
  luaL_checkstack(state, slots, message);
  ringfort_counters.bytes += ringfort_counters.slot_bytes * slots * 2;
}

/* One instruction copies all of `...`. Called every so many `instructions`, of which some are taken to do that. */
void ringfort_lua_count_varargs(lua_State *state, int instructions) {
  ptrdiff_t slots = state->ci->base - state->ci->func;
  if (slots > RINGFORT_FREE_SLOTS) ringfort_counters.bytes += ringfort_counters.slot_bytes * slots * instructions / 16;
}

#endif
