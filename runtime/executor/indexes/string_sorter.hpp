// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StringSorter collects byte strings, and returns them in the order of their unsigned bytes. It compares copies of
/// eight bytes at a time, which avoids the cache misses of inserting each string into a tree. A string takes 24 bytes
/// beyond its own. Not thread-safe.

#include <cstddef>
#include <functional>
#include <string_view>

#include "runtime/memory/growing_buffer.hpp"

namespace lockstep {

class StringSorter {
 public:
  void add(std::string_view text);
  /// Visits the strings in ascending order, and then frees them.
  void drain(const std::function<void(std::string_view)>& visit);

 private:
  GrowingBuffer records_;  // Each string follows its length.
  std::size_t used_bytes_ = 0;
  std::size_t count_ = 0;
};

}  // namespace lockstep
