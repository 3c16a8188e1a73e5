// SPDX-License-Identifier: Apache-2.0

/// The entry point of all fuzzers. It fails if an input takes CPU time or memory out of proportion to its size. The
/// inputs of libFuzzer are too short to expose quadratic work, so some run again with a part of them repeated.

#include "tests/fuzz/fuzzer.hpp"

#include <sanitizer/allocator_interface.h>

#include <algorithm>
#include <ctime>
#include <span>
#include <vector>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/digest.hpp"

namespace {

constexpr std::uint64_t inputs_per_stretch = 2048;
constexpr std::size_t stretched_bytes = 64U << 10U;

// Relative to the start of the current input.
thread_local std::int64_t heap_bytes = 0;
thread_local std::int64_t peak_heap_bytes = 0;

void count_allocation(const volatile void*, std::size_t size) {
  heap_bytes += static_cast<std::int64_t>(size);
  peak_heap_bytes = std::max(peak_heap_bytes, heap_bytes);
}

void count_free(const volatile void* block) {
  heap_bytes -= static_cast<std::int64_t>(__sanitizer_get_allocated_size(block));
}

void run_within_limits(std::span<const std::uint8_t> input) {
  const auto size = static_cast<std::int64_t>(input.size());
  const std::clock_t started = std::clock();
  heap_bytes = peak_heap_bytes = 0;
  fuzz(input.data(), input.size());
  const std::int64_t cpu_us = (std::clock() - started) * 1'000'000 / CLOCKS_PER_SEC;
  LOCKSTEP_ASSERT(cpu_us < 1'000'000 + 100 * size, "CPU time must be proportional to the input");
  LOCKSTEP_ASSERT(peak_heap_bytes < (32 << 20) + 256 * size, "memory must be proportional to the input");
}

}  // namespace

extern "C" int LLVMFuzzerInitialize(int*, char***) {
  // A target builds its fixtures in its first call, such as an RSA key. That time must not count against an input.
  const std::uint8_t unused = 0;
  fuzz(&unused, 0);
  __sanitizer_install_malloc_and_free_hooks(count_allocation, count_free);
  return 0;
}

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* bytes, std::size_t size) {
  const std::span input(bytes, size);
  run_within_limits(input);
  // The hash makes all choices, so that a saved input fails again.
  const std::uint64_t hash = lockstep::xxh3_64(std::as_bytes(input));
  if (size == 0 || hash % inputs_per_stretch != 0) return 0;
  const std::size_t start = (hash >> 16U) % size;
  const auto part = input.subspan(start, std::min<std::size_t>(size - start, 1 + (hash >> 48U) % 16));
  std::vector stretched(bytes, bytes + start);
  while (stretched.size() < stretched_bytes) stretched.append_range(part);
  stretched.insert(stretched.end(), bytes + start, bytes + size);
  run_within_limits(stretched);
  return 0;
}

/// Disables leak detection, because a node persists across inputs. The test suite checks for leaks.
extern "C" const char* __asan_default_options() {
  return "detect_leaks=0";
}
