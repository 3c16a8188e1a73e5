// SPDX-License-Identifier: Apache-2.0
#include "test_kit/explore/probes.hpp"

#include "lockstep/detail/arena.hpp"

// The linker defines these bounds of the executable's code. See end(3).
extern "C" const char __executable_start[], etext[];

namespace lockstep::explore {
namespace {

struct Probes {
  static constexpr std::size_t max_bounds = 32;

  FeatureLog* features = nullptr;  ///< Null unless a handler is running.
  std::uintptr_t previous = 0;
  const WatchedNumber* watched = nullptr;
  std::size_t watched_count = 0;
  Bound bounds[max_bounds] = {};
  std::size_t bound_count = 0;
};
constinit Probes probes;

/// Returns a hash of a code address that does not depend on where the program was loaded.
LOCKSTEP_PROBE std::uintptr_t site_of(void* address) {
  const auto code = reinterpret_cast<std::uintptr_t>(address);
  const auto start = reinterpret_cast<std::uintptr_t>(__executable_start);
  const bool is_in_executable = code >= start && code < reinterpret_cast<std::uintptr_t>(etext);
  // A shared library moves independently of the executable, but only by whole pages.
  const std::uintptr_t offset = is_in_executable ? code - start : code % 4096;
  return offset * 0x9E3779B97F4A7C15U >> 40U;
}

/// Notes `bound` for each field that holds `value`, or up to `max_shift` more.
template <class Number>
LOCKSTEP_PROBE void note_bound(void* address, Number bound, Number value, std::int64_t max_shift = 0) {
  constexpr std::int64_t max_common = 32;  // Indexes and sizes often equal such a number by chance.
  const std::int64_t compared = value;
  if (probes.features == nullptr || (compared >= -max_common && compared <= max_common)) return;
  for (std::size_t i = 0; i < probes.watched_count; ++i) {
    const WatchedNumber& watched = probes.watched[i];
    const std::int64_t shift =
        static_cast<Number>(static_cast<std::uint64_t>(watched.value) - static_cast<std::uint64_t>(value));
    if (shift < 0 || shift > max_shift || bound == value || bound == 0) continue;
    if (probes.bound_count == Probes::max_bounds) --probes.bound_count;
    const std::uint64_t shifted = static_cast<std::uint64_t>(bound) + static_cast<std::uint64_t>(shift);
    probes.bounds[probes.bound_count++] = {watched.field, static_cast<std::uint32_t>(site_of(address)),
                                           static_cast<std::int64_t>(shifted)};
  }
}

/// A compiler turns `x >= 5 && x <= n` into `x - 5 <= n - 5`. The larger a value is, the less likely it is to be near
/// that of a field by chance.
template <class Number>
LOCKSTEP_PROBE void note_constant(void* address, Number constant, Number value) {
  const std::int64_t compared = value;
  note_bound(address, constant, value, compared > 100'000 ? 1000 : compared > 1000 ? 10 : 1);
}

LOCKSTEP_PROBE bool may_be_arena_size(std::int64_t number) {
  return number % 16 == 0 && static_cast<std::uint64_t>(number) <= Arena::max_capacity_bytes;
}

/// Handles a comparison of two variables. Neither may depend on an address, which would differ in the next process.
/// The write barrier computes the distance from an arena to any object, and that distance can have any value. But it is
/// compared only with sizes of the arena. A null pointer looks like such a size too.
template <class Number>
LOCKSTEP_PROBE void note_comparison(void* address, Number a, Number b) {
  if (sizeof(Number) == sizeof(void*) && (may_be_arena_size(a) || may_be_arena_size(b))) return;
  note_bound(address, a, b);
  note_bound(address, b, a);
}

}  // namespace

void start_probes(FeatureLog& features, std::span<const WatchedNumber> numbers) {
  probes = {.watched = numbers.data(), .watched_count = numbers.size()};
  probes.features = &features;
}

std::span<const Bound> stop_probes() {
  probes.features = nullptr;
  return {probes.bounds, probes.bound_count};
}

// The callbacks of -fsanitize-coverage=trace-pc,trace-cmp (https://clang.llvm.org/docs/SanitizerCoverage.html). They
// are weak, so that a program can still link libFuzzer.
extern "C" {

__attribute__((weak)) LOCKSTEP_PROBE void __sanitizer_cov_trace_pc() {
  if (probes.features == nullptr) return;
  const std::uintptr_t site = site_of(__builtin_return_address(0));
  probes.features->add(Feature::Kind::edge, site ^ probes.previous);
  probes.previous = site >> 1U;
}

#define LOCKSTEP_COMPARISON_PROBE(bytes, Unsigned, Number)                                                          \
  __attribute__((weak)) LOCKSTEP_PROBE void __sanitizer_cov_trace_cmp##bytes(Unsigned a, Unsigned b) {              \
    note_comparison(__builtin_return_address(0), static_cast<Number>(a), static_cast<Number>(b));                   \
  }                                                                                                                 \
  __attribute__((weak)) LOCKSTEP_PROBE void __sanitizer_cov_trace_const_cmp##bytes(Unsigned constant, Unsigned b) { \
    note_constant(__builtin_return_address(0), static_cast<Number>(constant), static_cast<Number>(b));              \
  }
LOCKSTEP_COMPARISON_PROBE(1, std::uint8_t, std::uint8_t)
LOCKSTEP_COMPARISON_PROBE(2, std::uint16_t, std::uint16_t)
LOCKSTEP_COMPARISON_PROBE(4, std::uint32_t, std::int32_t)
LOCKSTEP_COMPARISON_PROBE(8, std::uint64_t, std::int64_t)
#undef LOCKSTEP_COMPARISON_PROBE

__attribute__((weak)) LOCKSTEP_PROBE void __sanitizer_cov_trace_cmpf(float, float) {}
__attribute__((weak)) LOCKSTEP_PROBE void __sanitizer_cov_trace_cmpd(double, double) {}

/// `cases` holds the number of cases, their width in bits, and their values.
__attribute__((weak)) LOCKSTEP_PROBE void __sanitizer_cov_trace_switch(std::uint64_t value, void* cases) {
  const auto* const table = static_cast<const std::uint64_t*>(cases);
  for (std::uint64_t i = 0; i < table[0]; ++i)
    note_bound(static_cast<char*>(__builtin_return_address(0)) + i, static_cast<std::int64_t>(table[2 + i]),
               static_cast<std::int64_t>(value));
}

}  // extern "C"

}  // namespace lockstep::explore
