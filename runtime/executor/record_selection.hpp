// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>

#include "journal/format/batch.hpp"

namespace lockstep {

/// Iterates over the records of a batch that one executor must read. It prefetches the following records, because a
/// batch is usually not in the executor's cache.
class RecordSelection {
 public:
  /// Selects the records at `offsets` in `payload`, or all records if `offsets` is nullopt.
  RecordSelection(std::span<const std::byte> payload, std::optional<std::span<const std::uint32_t>> offsets)
      : payload_(payload), offsets_(offsets), cursor_(payload) {}

  [[nodiscard]] std::optional<RecordView> next() {
    if (offsets_) {
      if (offsets_->empty()) return std::nullopt;
      if (offsets_->size() > prefetch_records) prefetch(&payload_[(*offsets_)[prefetch_records]]);
      cursor_ = RecordCursor(payload_.subspan(offsets_->front()));
      offsets_ = offsets_->subspan(1);
    } else {
      prefetch(cursor_.position() + prefetch_bytes);
    }
    return cursor_.next();
  }

 private:
  static constexpr std::size_t prefetch_records = 3;
  static constexpr std::size_t prefetch_bytes = 320;

  [[gnu::always_inline]] static void prefetch(const std::byte* bytes) {
    for (std::size_t at = 0; at < 192; at += 64) __builtin_prefetch(bytes + at);
  }

  std::span<const std::byte> payload_;
  std::optional<std::span<const std::uint32_t>> offsets_;
  RecordCursor cursor_;
};

}  // namespace lockstep
