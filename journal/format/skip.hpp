// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A skip is a decision not to run handlers that crash the program. It is the payload of a skip record, the content of
/// a `skip-*` file, and an item of a backup. Its size is its version: lockstep 0.2 stored only the first 16 bytes.
///
/// An operator skips one invocation. A node skips a handler: all requests and calls of one message type to one actor
/// type, in a range of batches. The range is part of the skip, so a slice, a snapshot or a restore may begin or end
/// inside it.

#include <array>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <optional>
#include <span>

#include "journal/format/invocation_id.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep {

struct Skip {
  InvocationId invocation = {};  ///< The invocation that crashed. Its batch is the first of the range.
  Digest chain = {};             ///< The chain hash of that batch, or zero if it is unknown.

  // The other fields are zero if only `invocation` is skipped.
  std::uint64_t last_batch = 0;  ///< The end of the range.
  std::uint32_t actor_type = 0;
  std::uint32_t message_type = 0;
  std::uint64_t key = 0;  ///< Of the actor that crashed.
  /// The client's request that caused the invocation. Zero if a timer caused it.
  struct Request {
    std::uint32_t actor_type = 0;
    std::uint32_t message_type = 0;
    std::uint64_t principal = 0;
    friend auto operator<=>(const Request&, const Request&) = default;
  } request = {};
  std::int64_t time_ns = 0;                 ///< Wall time of the decision.
  std::array<std::uint8_t, 16> build = {};  ///< The build that crashed. See LastBuild::id.

  [[nodiscard]] bool is_of_handler() const { return last_batch != 0; }
  /// Returns true if the "handler" is the save of hosted objects that a record demands.
  [[nodiscard]] bool is_of_saves() const { return is_of_handler() && actor_type != 0 && message_type == 0; }
  /// Returns true if no record of the skip's batches saves a hosted object.
  [[nodiscard]] bool covers_saves() const { return is_of_saves() || !is_of_handler(); }
  [[nodiscard]] std::uint64_t end_batch() const { return is_of_handler() ? last_batch : invocation.batch; }
  /// Returns true if the skip applies to any of the batches from `first` to `last`.
  [[nodiscard]] bool overlaps(std::uint64_t first, std::uint64_t last) const {
    return invocation.batch <= last && first <= end_batch();
  }
  [[nodiscard]] bool is_valid() const { return invocation.is_valid() && invocation.batch <= end_batch(); }

  /// Returns nullopt if `bytes` is not a valid skip of any version.
  [[nodiscard]] static std::optional<Skip> decode(std::span<const std::byte> bytes) {
    if (bytes.size() != sizeof(Skip) && bytes.size() != sizeof(InvocationId)) return std::nullopt;
    Skip skip;
    std::memcpy(static_cast<void*>(&skip), bytes.data(), bytes.size());
    return skip.is_valid() ? std::optional(skip) : std::nullopt;
  }

  friend bool operator==(const Skip&, const Skip&) = default;
};
static_assert(sizeof(Skip) == 96 && offsetof(Skip, chain) == 16 && offsetof(Skip, last_batch) == 32);
static_assert(offsetof(Skip, request) == 56 && offsetof(Skip, time_ns) == 72 && offsetof(Skip, build) == 80);

/// An item of a batch_limits record. The requests and calls of one message type to one actor, or to all of its type,
/// are skipped. The leader repeats the record in each batch while a ban lasts, so executing a batch needs no knowledge
/// of earlier ones.
struct HandlerBan {
  static constexpr std::size_t max_per_record = 64;

  std::uint32_t actor_type = 0;
  std::uint32_t message_type = 0;
  std::uint64_t first_key = 0;
  std::uint64_t last_key = UINT64_MAX;

  [[nodiscard]] static std::span<const HandlerBan> all_in(std::span<const std::byte> payload) {
    return {reinterpret_cast<const HandlerBan*>(payload.data()), payload.size() / sizeof(HandlerBan)};
  }
  friend auto operator<=>(const HandlerBan&, const HandlerBan&) = default;
};
static_assert(sizeof(HandlerBan) == 24 && offsetof(HandlerBan, first_key) == 8);

}  // namespace lockstep
