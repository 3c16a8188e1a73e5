// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A break in the history: an operator has confirmed another state than the one that clients may have seen. A break
/// record or a skip record holds this struct, and so does each later snapshot. The batches after `last_batch` are a new
/// *epoch* (cluster/recovery/epochs.hpp). Layout, with byte offsets:
///
///      0             8           16           24
///     +-------------+-----------+------------+
///     | equal batch | equal seq | last batch |
///     +-------------+-----------+------------+

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <optional>
#include <span>
#include <string>

namespace lockstep {

struct HistoryBreak {
  std::uint64_t equal_batch = 0;  ///< The results up to this batch are unchanged.
  std::uint64_t equal_seq = 0;    ///< The last sequence number of `equal_batch`.
  /// The last batch whose results may have changed, or 0 if there is no break. It rises from one break to the next.
  std::uint64_t last_batch = 0;

  /// Returns nullopt if `payload` has the wrong size.
  [[nodiscard]] static std::optional<HistoryBreak> decode(std::span<const std::byte> payload) {
    HistoryBreak decoded;
    if (payload.size() != sizeof decoded) return std::nullopt;
    std::memcpy(&decoded, payload.data(), sizeof decoded);
    return decoded;
  }

  [[nodiscard]] bool exists() const { return last_batch != 0; }
  [[nodiscard]] bool covers(std::uint64_t batch) const { return equal_batch < batch && batch <= last_batch; }
  [[nodiscard]] std::string text() const {
    return "the results from seq " + std::to_string(equal_seq + 1) + " to the end of batch " +
           std::to_string(last_batch) + " may differ from what clients were told";
  }

  friend bool operator==(const HistoryBreak&, const HistoryBreak&) = default;
};
static_assert(sizeof(HistoryBreak) == 24 && offsetof(HistoryBreak, equal_seq) == 8);
static_assert(offsetof(HistoryBreak, last_batch) == 16);

}  // namespace lockstep
