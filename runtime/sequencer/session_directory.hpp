// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Tracks the last activity of each session so that the sequencer can expire idle ones. This is soft state,
/// rebuilt from the session tables at startup. Only the resulting close records are journaled.
///
/// All timeouts restart at startup, because clients could not reach the node while it was down. Sequencer thread only.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "journal/format/record.hpp"
#include "lockstep/detail/siphash.hpp"
#include "runtime/sequencer/session_shares.hpp"

namespace lockstep {

class SessionDirectory {
 public:
  /// An `expiry_ns` of 0 disables tracking and expiry. The hash is keyed because a client chooses which session ids
  /// stay open.
  explicit SessionDirectory(std::int64_t expiry_ns, const HashSecret& hash_secret = test_hash_secret);

  /// What tells the records of a session's owner from others. The executors apply the same rules.
  struct Owner {
    std::uint64_t secret = 0;       ///< A record needs this to resume the session.
    RouteId route = RouteId::none;  ///< Only this connection can close it.
    Principal principal = anonymous;
  };

  /// Records activity, adding the session if it is new. A nonzero `expiry_ms` shortens a new session's idle time.
  void touch(std::uint64_t session, std::int64_t stamp_ns, std::uint32_t expiry_ms = 0,
             Principal principal = anonymous);
  /// Records activity, unless the session is unknown.
  void extend(std::uint64_t session, std::int64_t stamp_ns) {
    if (session != last_session_ && !select(session)) return;
    slots_[last_slot_].last_activity_ns = stamp_ns;
    ++slots_[last_slot_].uses;
  }
  /// Returns null if the session is unknown.
  [[nodiscard]] const Owner* owner_of(std::uint64_t session) {
    return select(session) ? &slots_[last_slot_].owner : nullptr;
  }
  /// Does nothing if the session is unknown.
  void set_owner(std::uint64_t session, const Owner& owner);
  [[nodiscard]] bool contains(std::uint64_t session) const { return slots_[find(session)].session != 0; }
  [[nodiscard]] std::uint32_t expiry_ms_of(std::uint64_t session) const { return slots_[find(session)].expiry_ms; }
  /// Removes the session. Returns its last activity time, or nullopt if it is unknown.
  std::optional<std::int64_t> remove(std::uint64_t session);

  /// Restarts the expiry timeout of every session, so that idle time before `start_ns` does not count.
  void start(std::int64_t start_ns) { start_ns_ = start_ns; }

  struct Expired {
    std::uint64_t session = 0;
    std::int64_t last_activity_ns = 0;
    std::int64_t due_ns = 0;
  };
  /// Returns the next session that has expired at `now_ns`, without removing it.
  [[nodiscard]] std::optional<Expired> find_expired(std::int64_t now_ns);
  /// Returns sessions to close early so that a new one of `opener` fits. Requires size() > 0.
  [[nodiscard]] std::vector<Expired> choose_victims(Principal opener);
  /// Returns the oldest session of `principal`, if it has one.
  [[nodiscard]] std::optional<Expired> oldest_of(Principal principal) const;
  /// Returns a time before which no session expires, or INT64_MAX if no expiry is scheduled. Takes O(1) time.
  [[nodiscard]] std::int64_t next_expiry_ns() const { return queue_.empty() ? INT64_MAX : queue_.front().due_ns; }
  [[nodiscard]] std::size_t size() const { return shares_.size(); }
  [[nodiscard]] const SessionShares& shares() const { return shares_; }

 private:
  struct Slot {
    std::uint64_t session = 0;  ///< Session id, or 0 if the slot is free.
    std::int64_t last_activity_ns = 0;
    std::uint64_t uses = 0;  ///< Number of records, including the one that opened the session.
    std::uint32_t expiry_ms = 0;
    Owner owner = {};
  };
  /// An entry of the expiry heap, one per session. Activity does not update the entry. Instead, its deadline is
  /// recomputed when it reaches the top of the heap.
  struct Due {
    std::int64_t due_ns = 0;
    std::uint64_t session = 0;
    friend auto operator<=>(const Due&, const Due&) = default;
  };

  [[nodiscard]] bool select(std::uint64_t session);
  [[nodiscard]] std::size_t find(std::uint64_t session) const;
  [[nodiscard]] std::size_t home_of(std::uint64_t session) const;
  [[nodiscard]] std::int64_t due_ns(const Slot& slot) const;
  void push(const Due& due);
  void pop();
  void grow();

  std::int64_t expiry_ns_;
  HashSecret hash_secret_;
  std::int64_t start_ns_ = INT64_MIN;
  std::vector<Slot> slots_;                  // Open-addressing hash table of sessions; the size is a power of two.
  std::vector<Due> queue_;                   // Min-heap by deadline.
  std::uint64_t last_session_ = UINT64_MAX;  // Caches the last lookup.
  std::size_t last_slot_ = 0;
  SessionShares shares_;
};

}  // namespace lockstep
