// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A skip is a decision not to run what crashes the program, in a range of batches. It is the payload of a skip record,
/// the content of a `skip-*` file, and an item of a backup. The range is part of the skip, so a slice, a snapshot or a
/// restore may begin or end inside it. runtime/crash/skip_policy.hpp chooses what a skip covers.
///
/// The size of a stored skip is its version: lockstep 0.2 stored 16 bytes, and lockstep 0.3 to 0.6 stored 96.
/// A skip now has 192 bytes, or 216 with a break.

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "journal/format/history_break.hpp"
#include "journal/format/invocation_id.hpp"
#include "journal/format/operator_name.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep {

/// The ways in which a message reaches a handler, as bits. A send has no bit, so no HandlerBan can drop one.
namespace delivery_kinds {
inline constexpr std::uint8_t send = 0;
inline constexpr std::uint8_t request = 1;
inline constexpr std::uint8_t call = 2;
inline constexpr std::uint8_t timer = 4;  ///< Also upgraded().
inline constexpr std::uint8_t outcome = 8;
}  // namespace delivery_kinds

/// Keeps a handler from running on one actor, or on all of its type. It is an item of a batch_limits record. The leader
/// repeats the record in each batch while a ban lasts, so executing a batch needs no knowledge of earlier ones.
struct HandlerBan {
  static constexpr std::size_t max_per_record = 48;
  /// The `key` in the header of the record. Lockstep 0.6 wrote 0 there, and stored the first 24 bytes of each item.
  static constexpr std::uint64_t version = 1;

  std::uint32_t actor_type = 0;
  std::uint32_t message_type = 0;
  std::uint64_t first_key = 0;
  std::uint64_t last_key = UINT64_MAX;
  std::uint64_t kinds = delivery_kinds::request | delivery_kinds::call;

  [[nodiscard]] bool is_of_one_actor() const { return first_key == last_key; }

  /// Appends the items of a record to `bans`.
  static void decode_all(std::uint64_t stored_version, std::span<const std::byte> payload,
                         std::vector<HandlerBan>& bans) {
    const std::size_t item_bytes = stored_version == 0 ? offsetof(HandlerBan, kinds) : sizeof(HandlerBan);
    for (; payload.size() >= item_bytes; payload = payload.subspan(item_bytes))
      std::memcpy(static_cast<void*>(&bans.emplace_back()), payload.data(), item_bytes);
  }
  friend auto operator<=>(const HandlerBan&, const HandlerBan&) = default;
};
static_assert(sizeof(HandlerBan) == 32 && offsetof(HandlerBan, first_key) == 8 && offsetof(HandlerBan, kinds) == 24);

/// The source line of a crash, as in TrapReport::source, padded with zeros. It only informs people.
struct CrashSource {
  std::array<char, 64> bytes = {};

  /// Omits as many leading directories as necessary.
  [[nodiscard]] static CrashSource of(std::string_view source) {
    CrashSource stored;
    while (source.size() > stored.bytes.size())
      source.remove_prefix(source.contains('/') ? source.find('/') + 1 : source.size() - stored.bytes.size());
    std::ranges::copy(source, stored.bytes.begin());
    return stored;
  }
  /// Replaces each byte that is not printable ASCII, because a file or a peer may have supplied it.
  [[nodiscard]] std::string text() const {
    std::string source(bytes.begin(), std::ranges::find(bytes, '\0'));
    std::ranges::replace_if(source, [](char c) { return c < ' ' || c > '~'; }, '?');
    return source;
  }
  friend bool operator==(const CrashSource&, const CrashSource&) = default;
};

/// What does not run in the batches of a skip.
enum class SkipScope : std::uint8_t {
  unstated = 0,       ///< An earlier version has stored the skip. See Skip::scope().
  invocation = 1,     ///< The invocation that crashed.
  requests = 2,       ///< The requests of one type from one principal.
  user_requests = 3,  ///< The requests of one type from all users.
  actor = 4,          ///< The handler, on the actor that crashed.
  all_actors = 5,     ///< The handler, on all actors. If `is_of_owner`, on those of users.
  saves = 6,          ///< The saves of hosted objects that records demand.
};

struct Skip {
  static constexpr std::uint64_t first_user_key = 1'000'000'000'000;  ///< The SDK's `first_user`.

  InvocationId invocation = {};  ///< The invocation that crashed. Its batch is the first of the range.
  Digest chain = {};             ///< The chain hash of that batch, or zero if it is unknown.

  // The other fields are zero if only the ID of the invocation is known.
  std::uint64_t last_batch = 0;  ///< The end of the range.
  std::uint32_t actor_type = 0;
  std::uint32_t message_type = 0;
  std::uint64_t key = 0;  ///< Of the actor that crashed.
  /// The client's request that led to the invocation, or zeros.
  struct Request {
    std::uint32_t actor_type = 0;
    std::uint32_t message_type = 0;
    std::uint64_t principal = 0;
    friend auto operator<=>(const Request&, const Request&) = default;
  } request = {};
  std::int64_t time_ns = 0;                 ///< Wall time of the decision.
  std::array<std::uint8_t, 16> build = {};  ///< The build that crashed. See LastBuild::id.

  /// Identifies the message of the invocation (delivery_digest()). A later skip can renumber the invocations of the
  /// batch, and this skip must then not hit another message.
  std::uint64_t delivery = 0;
  SkipScope stated_scope = SkipScope::unstated;
  std::uint8_t delivery_kind = 0;  ///< Of the invocation.
  std::uint8_t has_operator = 0;   ///< 1 if an operator has asked for the skip.
  std::uint8_t is_of_owner = 0;    ///< 1 for a timer or an outcome of an actor that a user owns.
  std::uint8_t zero[4] = {};
  CrashSource source = {};
  OperatorName ordered_by = {};

  HistoryBreak history_break = {};  ///< Set if clients may have seen results that the skip changes.

  [[nodiscard]] SkipScope scope() const {
    if (stated_scope != SkipScope::unstated) return stated_scope;
    if (has_only_id()) return SkipScope::invocation;
    return actor_type != 0 && message_type == 0 ? SkipScope::saves : SkipScope::all_actors;
  }
  [[nodiscard]] bool has_only_id() const { return last_batch == 0; }
  [[nodiscard]] bool has_client() const { return request.actor_type != 0; }
  [[nodiscard]] bool is_by_operator() const { return has_operator != 0 || has_only_id(); }
  [[nodiscard]] bool is_of_saves() const { return scope() == SkipScope::saves; }
  /// Returns true if no record of the skip's batches saves a hosted object.
  [[nodiscard]] bool covers_saves() const { return is_of_saves() || has_only_id(); }
  /// Returns true if the skip was made for this invocation, whose message has this digest.
  [[nodiscard]] bool names(const InvocationId& id, std::uint64_t digest) const {
    return invocation == id && (has_only_id() || delivery == digest);
  }

  /// Returns the ban of the handler that crashed, on that actor unless the scope is `all_actors`.
  [[nodiscard]] HandlerBan handler() const {
    using namespace delivery_kinds;
    if (stated_scope == SkipScope::unstated) return {actor_type, message_type};
    if (stated_scope != SkipScope::all_actors) return {actor_type, message_type, key, key, delivery_kind};
    if (is_of_owner != 0) return {actor_type, message_type, first_user_key, UINT64_MAX, delivery_kind};
    // answered() and failed() have the message type of their call, but they are other handlers than its on().
    const int kinds = delivery_kind == outcome ? outcome : delivery_kinds::request | call | timer;
    return {.actor_type = actor_type, .message_type = message_type, .kinds = static_cast<std::uint64_t>(kinds)};
  }

  [[nodiscard]] std::uint64_t end_batch() const { return has_only_id() ? invocation.batch : last_batch; }
  /// Returns true if the skip applies to any of the batches from `first` to `last`.
  [[nodiscard]] bool overlaps(std::uint64_t first, std::uint64_t last) const {
    return invocation.batch <= last && first <= end_batch();
  }
  /// Moves the end of the range to the end of a log, unless the skip covers one invocation.
  void extend_to(std::uint64_t last_index) {
    if (scope() != SkipScope::invocation) last_batch = std::max(last_batch, last_index);
  }
  /// Reduces the skip to the invocation that crashed. A client may have the results of what else it would cover.
  void narrow() {
    if (stated_scope == SkipScope::unstated) return;
    last_batch = invocation.batch;
    if (!is_of_saves()) stated_scope = SkipScope::invocation;
  }

  /// Returns the skip as far as it can reach in a log whose batches from `first_unseen` to `last_index` are unseen.
  [[nodiscard]] Skip within(std::uint64_t first_unseen, std::uint64_t last_index) const {
    Skip fitted = *this;
    invocation.batch >= first_unseen ? fitted.extend_to(last_index) : fitted.narrow();
    return fitted;
  }

  [[nodiscard]] bool is_valid() const {
    if (history_break.exists() && !history_break.covers(invocation.batch)) return false;
    return invocation.is_valid() && invocation.batch <= end_batch() && stated_scope <= SkipScope::saves;
  }
  /// Returns the stored form. A skip of an earlier version keeps its size, and so the name of its file.
  [[nodiscard]] std::span<const std::byte> bytes() const {
    std::size_t size = stated_scope == SkipScope::unstated ? offsetof(Skip, delivery) : offsetof(Skip, history_break);
    if (history_break.exists()) size = sizeof(Skip);
    return {reinterpret_cast<const std::byte*>(this), size};
  }
  /// Returns nullopt if `stored` is not a valid skip of any version.
  [[nodiscard]] static std::optional<Skip> decode(std::span<const std::byte> stored) {
    if (stored.size() > sizeof(Skip) || stored.size() < sizeof(InvocationId)) return std::nullopt;
    Skip skip;
    std::memcpy(static_cast<void*>(&skip), stored.data(), stored.size());

    const bool has_its_size = stored.size() == sizeof(InvocationId) || stored.size() == skip.bytes().size();
    return has_its_size && skip.is_valid() ? std::optional(skip) : std::nullopt;
  }

  friend bool operator==(const Skip&, const Skip&) = default;
};
static_assert(sizeof(Skip) == 216 && offsetof(Skip, chain) == 16 && offsetof(Skip, last_batch) == 32);
static_assert(offsetof(Skip, request) == 56 && offsetof(Skip, time_ns) == 72 && offsetof(Skip, build) == 80);
static_assert(offsetof(Skip, delivery) == 96 && offsetof(Skip, stated_scope) == 104 && offsetof(Skip, source) == 112);
static_assert(offsetof(Skip, ordered_by) == 176 && offsetof(Skip, history_break) == 192);

}  // namespace lockstep
