// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A shard's *tables* are its replicated state outside the actors. They are never rolled back, so they are kept in
/// plain memory. A snapshot stores them as one image per shard, in a form that does not depend on the executors:
///
///     | TablesHeader | losses | blocked principals | deferred Envelopes | SavedSessions | SavedReply, payload | ...
///
/// The losses are a LossesHeader and the shard's Losses. They exist only in version 3, and the state hash does not
/// cover them. A shard without losses is saved in version 2, which lockstep 0.6.0 can read.
///
/// Shard 0 stores the blocked principals and all sessions, each in ascending order. The replies of sessions follow, by
/// session and request. The replies of idempotency keys come last, in the order in which they expire. Each part is a
/// multiple of 16 bytes. Integers are little-endian.

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <optional>
#include <span>
#include <vector>

#include "journal/format/record.hpp"
#include "lockstep/address.hpp"
#include "lockstep/detail/effects.hpp"
#include "runtime/executor/diagnostics/loss.hpp"
#include "runtime/executor/messages/actor_messages.hpp"

namespace lockstep {

struct TablesHeader {
  static constexpr std::uint16_t version_without_losses = 2;
  static constexpr std::uint16_t version_with_losses = 3;

  std::uint16_t version = version_without_losses;
  std::uint16_t blocked = 0;  ///< The number of blocked principals. Version 1 wrote 0.
  std::uint32_t sessions = 0;
  std::uint64_t deferred_bytes = 0;
};
static_assert(sizeof(TablesHeader) == 16 && offsetof(TablesHeader, blocked) == 2);

struct LossesHeader {
  std::uint64_t count = 0;  ///< From 1 to Loss::max_per_shard.
  std::uint64_t zero = 0;
};
static_assert(sizeof(LossesHeader) == 16 && offsetof(LossesHeader, zero) == 8);

/// Returns the size of `count` Losses in an image, including their header.
[[nodiscard]] constexpr std::size_t saved_losses_bytes(std::size_t count) {
  return count == 0 ? 0 : sizeof(LossesHeader) + count * sizeof(Loss);
}

/// Returns the size of `count` blocked principals in an image, including zero padding.
[[nodiscard]] constexpr std::size_t saved_blocked_bytes(std::size_t count) {
  return (count + count % 2) * sizeof(Principal);
}

struct SavedSession {
  std::uint64_t number = 0;
  std::uint64_t secret = 0;
  RouteId route = RouteId::none;
  std::int64_t last_activity_ns = 0;  ///< Timestamp of the session's last record.
  std::uint64_t ack_below = 0;        ///< The client has acknowledged all lower request numbers.
  std::uint32_t expiry_ms = 0;        ///< The idle time that the client chose, or 0.
  std::uint32_t zero = 0;
  std::uint64_t principal = 0;  ///< In version 1, a session ends before this field.
  std::uint64_t padding = 0;
};
static_assert(offsetof(SavedSession, principal) == 48);
static_assert(sizeof(SavedSession) == 64 && offsetof(SavedSession, ack_below) == 32);

enum class RequestState : std::uint8_t {
  running,  ///< The request was accepted and has no reply yet.
  replied,  ///< The reply is stored.
  lost,     ///< The reply was sent, but did not fit or was evicted.
};

/// Describes the first use of an idempotency key.
struct KeyUse {
  std::int64_t time_ns = 0;
  std::uint64_t principal = 0;
  std::uint64_t fingerprint = 0;  ///< The hash of the message.
};

struct SavedReply {
  Requester requester = {};
  std::uint64_t request = 0;
  KeyUse key = {};                ///< Zero for a request of a session.
  RouteId route = RouteId::none;  ///< For a running request of a session, the connection on which it last arrived.
  std::uint16_t waiters = 0;      ///< The number of times that it arrived there.
  RequestState state = RequestState::running;
  std::uint8_t zero[5] = {};
  std::uint64_t seq = 0;    ///< For a key, the sequence number of its first use. Version 0.2.0 wrote 0. Not hashed.
  EffectHeader reply = {};  ///< Followed by its payload.

  [[nodiscard]] std::size_t size() const { return offsetof(SavedReply, reply) + reply.size(); }
};
static_assert(sizeof(SavedReply) == 96 && offsetof(SavedReply, route) == 40 && offsetof(SavedReply, reply) == 64);
static_assert(offsetof(SavedReply, seq) == 56);

[[nodiscard]] inline std::uint64_t digest_of_deferred(std::span<const std::byte> messages) {
  return messages.empty() ? 0 : xxh3_64(messages);
}

/// The tables of one shard, as a snapshot stores them.
struct SavedTables {
  std::vector<std::byte> image;
  std::uint64_t digest = 0;  ///< The tables' part of the shard's state hash.
};

/// A view of an image whose sizes have been checked.
struct TablesView {
  /// `image` is untrusted and 16-byte aligned. Returns nullopt if it is malformed or has another version.
  [[nodiscard]] static std::optional<TablesView> of(std::span<const std::byte> image) {
    if (image.size() < sizeof(TablesHeader)) return std::nullopt;
    const auto& header = *reinterpret_cast<const TablesHeader*>(image.data());
    image = image.subspan(sizeof header);

    const bool has_losses = header.version == TablesHeader::version_with_losses;
    const std::span<const Loss> losses = has_losses ? read_losses(image) : std::span<const Loss>();
    if (has_losses && losses.empty()) return std::nullopt;
    image = image.subspan(saved_losses_bytes(losses.size()));

    if (saved_blocked_bytes(header.blocked) > image.size()) return std::nullopt;
    const std::span principals(reinterpret_cast<const Principal*>(image.data()), header.blocked);
    if (!are_ascending(principals)) return std::nullopt;
    image = image.subspan(saved_blocked_bytes(header.blocked));
    const std::size_t stride = header.version == 1 ? offsetof(SavedSession, principal) : sizeof(SavedSession);
    const std::size_t session_bytes = header.sessions * stride;
    if (header.version == 0 || header.version > TablesHeader::version_with_losses ||
        header.deferred_bytes > image.size() || session_bytes > image.size() - header.deferred_bytes)
      return std::nullopt;
    TablesView view{losses,
                    principals,
                    {image.first(header.deferred_bytes)},
                    read_sessions(image.subspan(header.deferred_bytes, session_bytes), stride),
                    {image.subspan(header.deferred_bytes + session_bytes)}};
    if (!are_whole(view.deferred) || !are_whole(view.replies)) return std::nullopt;
    for (const Envelope& each : view.deferred)
      if (each.effect.key_units * 16U > each.effect.length || each.sender_key_units * 16U > each.trailer_bytes)
        return std::nullopt;
    return view;
  }

  std::span<const Loss> losses;
  std::span<const Principal> blocked;
  PackedItems<Envelope> deferred;
  std::vector<SavedSession> sessions;
  PackedItems<SavedReply> replies;

 private:
  /// Returns the losses at the start of `bytes`, or none if they are malformed.
  [[nodiscard]] static std::span<const Loss> read_losses(std::span<const std::byte> bytes) {
    if (bytes.size() < sizeof(LossesHeader)) return {};
    const auto& header = *reinterpret_cast<const LossesHeader*>(bytes.data());
    if (header.zero != 0 || header.count > Loss::max_per_shard) return {};
    if (saved_losses_bytes(header.count) > bytes.size()) return {};
    return {reinterpret_cast<const Loss*>(bytes.data() + sizeof header), header.count};
  }
  [[nodiscard]] static bool are_ascending(std::span<const Principal> principals) {
    Principal previous = anonymous;
    for (const Principal principal : principals) {
      if (principal <= previous) return false;
      previous = principal;
    }
    return true;
  }
  [[nodiscard]] static std::vector<SavedSession> read_sessions(std::span<const std::byte> bytes, std::size_t stride) {
    std::vector<SavedSession> all(bytes.size() / stride);
    for (std::size_t i = 0; i != all.size(); ++i) std::memcpy(static_cast<void*>(&all[i]), &bytes[i * stride], stride);
    return all;
  }
  template <class Item>
  [[nodiscard]] static bool are_whole(PackedItems<Item> items) {
    for (; !items.rest.empty(); ++items)
      if (items.rest.size() < sizeof(Item) || items.rest.size() < (*items).size()) return false;
    return true;
  }
};

}  // namespace lockstep
