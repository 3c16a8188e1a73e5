// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Linearizability checker for registers. Written values are unique, so each read identifies its write and the check
/// takes O(n log n).
///
/// A value's "zone" is the interval between the first completion and the last start among the operations that write or
/// read it. If the completion is earlier, the register must hold the value throughout (a "forward" zone); otherwise, at
/// some instant in it (a "backward" zone). A forward zone must therefore neither overlap another forward zone nor
/// contain a backward one. See P. Gibbons, E. Korach, Testing Shared Memories, 1997, section 4.

#include <cstdint>
#include <map>
#include <string>
#include <vector>

namespace lockstep::testing {

class RegisterHistory {
 public:
  static constexpr std::int64_t never = INT64_MAX;

  struct Operation {
    std::uint64_t key = 0;
    bool is_write = false;
    std::int64_t value = 0;  ///< Value read or written. Registers start at 0.
    std::int64_t begin_ns = 0;
    std::int64_t end_ns = never;  ///< Completion time, or `never` if no reply arrived.
  };

  void add(const Operation& operation);

  /// Describes a violation, or returns an empty string if the history is linearizable.
  [[nodiscard]] std::string fault() const;

 private:
  std::map<std::uint64_t, std::vector<Operation>> registers_;
};

}  // namespace lockstep::testing
