// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A LinkTrailer ends each message between a GroupLink and a local actor, except an outcome. The handler does not see
/// it, because a message ignores trailing bytes. Each part is padded to 16 bytes:
///
///     caller to link, link to callee:  | request | trailer |
///     link to itself:                  | request | the caller's trailer | answer | trailer |
///
/// A snapshot can hold such a message, so the layout belongs to the execution version.

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <optional>
#include <span>
#include <type_traits>

#include "lockstep/detail/effects.hpp"

namespace lockstep {

struct LinkTrailer {
  static constexpr std::uint32_t expected_magic = name_id("lockstep.LinkTrailer");

  Address actor = {};               ///< The callee of an outgoing call, or the caller of an incoming outcome.
  std::uint64_t number = 0;         ///< Of an incoming call in its stream.
  std::uint64_t hash = 0;           ///< Of an incoming call or outcome.
  Principal principal = anonymous;  ///< This field and the next three belong to an incoming outcome.
  ExpectedAnswer expected = {};
  std::uint32_t answer_bytes = 0;
  TrapKind failure = TrapKind::none;
  std::uint8_t zero[3] = {};
  std::uint32_t request_bytes = 0;
  std::uint32_t magic = expected_magic;

  /// Returns the trailer at the end of a payload, if there is one.
  [[nodiscard]] static std::optional<LinkTrailer> of(std::span<const std::byte> payload) {
    LinkTrailer trailer;
    if (payload.size() < sizeof trailer) return std::nullopt;
    std::memcpy(&trailer, payload.last(sizeof trailer).data(), sizeof trailer);
    if (trailer.magic != expected_magic || trailer.request_bytes > payload.size() - sizeof trailer) return std::nullopt;
    return trailer;
  }
};
static_assert(sizeof(LinkTrailer) == 128 && std::has_unique_object_representations_v<LinkTrailer>);
static_assert(offsetof(LinkTrailer, number) == 80 && offsetof(LinkTrailer, request_bytes) == 120);

}  // namespace lockstep
