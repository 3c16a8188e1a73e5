// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An invocation is the delivery of one message to one actor. Its ID depends only on the journal, so it is the same on
/// every member and in every replay. The text form is BATCH.SHARD.ORDINAL, as in "812.5.1".

#include <compare>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/text.hpp"

namespace lockstep {

struct InvocationId {
  std::uint64_t batch = 0;
  std::uint32_t shard = 0;
  /// Position among the shard's message deliveries in this batch, from 1. Skipped deliveries count too.
  std::uint32_t ordinal = 0;

  [[nodiscard]] bool is_valid() const { return batch != 0 && ordinal != 0; }

  [[nodiscard]] std::string text() const {
    return std::to_string(batch) + '.' + std::to_string(shard) + '.' + std::to_string(ordinal);
  }

  [[nodiscard]] static std::optional<InvocationId> parse(std::string_view input) {
    const std::size_t first = input.find('.');
    const std::size_t last = input.rfind('.');
    if (first == last) return std::nullopt;
    const auto number = parse_decimal<std::uint32_t>(input.substr(first + 1, last - first - 1));
    if (!number) return std::nullopt;
    const InvocationId id{parse_decimal<std::uint64_t>(input.substr(0, first)).value_or(0), *number,
                          parse_decimal<std::uint32_t>(input.substr(last + 1)).value_or(0)};
    return id.is_valid() ? std::optional(id) : std::nullopt;
  }

  friend auto operator<=>(const InvocationId&, const InvocationId&) = default;
};
static_assert(sizeof(InvocationId) == 16 && offsetof(InvocationId, shard) == 8 &&
              offsetof(InvocationId, ordinal) == 12);

}  // namespace lockstep
