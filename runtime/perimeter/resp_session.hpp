// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Per-connection RESP state: parser position, selected database and pending commands. Replies arrive in any order but
/// must be sent in command order, so early replies are encoded and buffered. Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "runtime/perimeter/resp_parser.hpp"

namespace lockstep {

struct RespSession {
  struct Pending {
    std::uint32_t shape = 0;
    bool replied = false;
    std::string early;  ///< Encoded reply, buffered until earlier commands complete.
  };

  /// Appends a pending command and returns its request number.
  std::uint64_t push(std::uint32_t shape) {
    if (count == slots.size()) grow();
    Pending& slot = at(count++);
    slot.shape = shape;
    slot.replied = false;
    return first + count - 1;
  }
  /// Returns nullptr if `request` is not pending.
  [[nodiscard]] Pending* find(std::uint64_t request) {
    return request - first < count ? &at(request - first) : nullptr;
  }
  [[nodiscard]] Pending& front() { return at(0); }
  /// Marks a command as answered. The caller must already have buffered the reply in `slot.early`.
  void keep(Pending& slot) {
    slot.replied = true;
    early_bytes += slot.early.size();
  }
  void pop() {
    Pending& slot = at(0);
    early_bytes -= slot.early.size();
    if (slot.early.capacity() > largest_kept_bytes) slot.early = std::string();
    slot.early.clear();
    ++first;
    --count;
  }

  RespScan scan;
  std::uint32_t database = 0;
  std::string name;             ///< Set by CLIENT SETNAME.
  std::uint64_t first = 1;      ///< Request number of the oldest pending command.
  std::size_t count = 0;        ///< Number of pending commands.
  std::size_t early_bytes = 0;  ///< Total size of buffered replies.

 private:
  static constexpr std::size_t largest_kept_bytes = 4096;

  [[nodiscard]] Pending& at(std::uint64_t index) { return slots[(first + index) & (slots.size() - 1)]; }
  void grow() {
    std::vector<Pending> larger(slots.empty() ? 16 : slots.size() * 2);
    for (std::uint64_t i = 0; i != count; ++i) larger[(first + i) & (larger.size() - 1)] = std::move(at(i));
    slots = std::move(larger);
  }

  std::vector<Pending> slots;  ///< Ring buffer of pending commands; the size is a power of two.
};

}  // namespace lockstep
