// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An ExecutionReport describes one book event. Replies and logs use the same layout: 128 bytes, little-endian.
/// The struct is defined in matching_engine.fbs.
///
///       0        8      16         24        32      40      48      56         64          72         80
///      +--------+------+----------+---------+-------+-------+-------+----------+-----------+----------+----
///      | number | seq  | time, ns | account | order | limit | price | quantity | remaining | executed |
///      +--------+------+----------+---------+-------+-------+-------+----------+-----------+----------+----
///      | resting account | resting order | resting remaining | best bid | best ask | event side kind reason | pad  |
///      +-----------------+---------------+-------------------+----------+----------+------------------------+------+
///       80                88              96                  104        112        120 121 122 123          124   128

#include <cstddef>
#include <cstdint>
#include <new>
#include <span>
#include <type_traits>

#include "lockstep/detail/assert.hpp"
#include "matching_engine_generated.h"

namespace matching {

static_assert(sizeof(ExecutionReport) == 128 && alignof(ExecutionReport) == 8);
static_assert(std::is_trivially_copyable_v<ExecutionReport>);
static_assert(std::has_unique_object_representations_v<ExecutionReport>);

/// Maximum trades per incoming order. Bounds handler time and reply size.
inline constexpr std::uint32_t max_trades = 500;

/// Fixed-capacity list of the reports for one message.
class ReportList {
 public:
  static constexpr std::size_t capacity = max_trades + 1;  ///< One per trade, plus one for unfilled quantity.

  void add(const ExecutionReport& report) {
    LOCKSTEP_ASSERT(size_ < capacity, "a message must produce at most max_trades + 1 reports");
    ::new (static_cast<void*>(bytes_ + size_ * sizeof report)) ExecutionReport(report);
    ++size_;
  }
  void clear() { size_ = 0; }
  [[nodiscard]] std::span<const ExecutionReport> view() const {
    return {reinterpret_cast<const ExecutionReport*>(bytes_), size_};
  }

 private:
  std::size_t size_ = 0;
  alignas(ExecutionReport) std::byte bytes_[capacity * sizeof(ExecutionReport)];
};

}  // namespace matching
