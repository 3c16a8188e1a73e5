// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Linearizability checker for registers. Written values are unique, so each read identifies its write and the check
/// takes O(n log n).
///
/// Each value has a zone between the earliest end and the latest start of its operations. The zone is forward if that
/// end comes first, and backward otherwise. Forward zones must not overlap or contain a backward zone. See P. Gibbons,
/// E. Korach, Testing Shared Memories, 1997, section 4.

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
