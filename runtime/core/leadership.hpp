// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Leadership state that the Raft layer shares with the client I/O code. A standalone node's clients do not use it.
/// Thread-safe.

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <mutex>
#include <optional>
#include <string>
#include <vector>

#include "lockstep/detail/siphash.hpp"

namespace lockstep {

struct MemberAddresses {
  std::uint64_t id = 0;
  std::string native = {};  ///< HOST:PORT.
  std::string http = {};    ///< A URL without a final slash, or empty if the member does not serve HTTP.
  std::string admin = {};   ///< HOST:PORT, or empty if it is unknown.
  /// Set if the member accepts forwarded connections. It is random for each start. See ForwardingHeader.
  std::optional<HashSecret> forwarding_key = {};
  bool always_forwards = false;  ///< [clients] forward. Known only for this member.

  /// Returns true if this member forwards its clients while `other` leads. A redirect to its own URL would not help.
  [[nodiscard]] bool forwards_to(const MemberAddresses& other) const {
    return forwarding_key && other.forwarding_key && (always_forwards || (!http.empty() && http == other.http));
  }
};

/// The addresses at which the members of a cluster serve clients. Members exchange them after the peer handshake, so
/// they are hints and not replicated state. Thread-safe.
class MemberDirectory {
 public:
  void set(MemberAddresses member) {
    const std::lock_guard lock(mutex_);
    std::erase_if(members_, [&](const MemberAddresses& each) { return each.id == member.id; });
    const auto position = std::ranges::lower_bound(members_, member.id, {}, &MemberAddresses::id);
    members_.insert(position, std::move(member));
  }
  void remove(std::uint64_t id) {
    const std::lock_guard lock(mutex_);
    std::erase_if(members_, [&](const MemberAddresses& each) { return each.id == id; });
  }
  /// Returns empty addresses if the member is unknown.
  [[nodiscard]] MemberAddresses find(std::uint64_t id) const {
    const std::lock_guard lock(mutex_);
    const auto found = std::ranges::find(members_, id, &MemberAddresses::id);
    return found == members_.end() ? MemberAddresses{id} : *found;
  }
  /// Returns the members in order of id.
  [[nodiscard]] std::vector<MemberAddresses> all() const {
    const std::lock_guard lock(mutex_);
    return members_;
  }
  /// Returns the members to which `self` may refer its clients. There are none if they all stand behind one address.
  [[nodiscard]] std::vector<MemberAddresses> for_clients_of(std::uint64_t self) const {
    const MemberAddresses own = find(self);
    std::vector<MemberAddresses> members = all();
    const auto shares_address = [&](const MemberAddresses& each) { return each.id != self && own.forwards_to(each); };
    if (std::ranges::any_of(members, shares_address)) members.clear();
    return members;
  }

 private:
  mutable std::mutex mutex_;
  std::vector<MemberAddresses> members_;
};

/// Numbers the leader's checks that it still leads (ReadIndex rounds; see cluster/read_index.hpp). A
/// linearizable query must wait for a round that starts after the query arrives. If join() sees that round N has
/// started, round N + 1 is such a round, because all accesses are sequentially consistent. Round numbers keep
/// increasing across leader changes.
class alignas(128) ReadRounds {
 public:
  /// Requests a new round and returns its number. A query that arrives now must wait for that round.
  [[nodiscard]] std::uint64_t join() {
    const std::uint64_t round = begun() + 1;
    for (std::uint64_t seen = wanted(); seen < round && !wanted_.compare_exchange_weak(seen, round);) continue;
    return round;
  }
  /// Starts the next ReadIndex round. Replicator thread only.
  void begin() { ++begun_; }
  /// Records that the latest ReadIndex round has succeeded, so its queries may run. Replicator thread only.
  void pass() { passed_ = begun(); }

  [[nodiscard]] std::uint64_t wanted() const { return wanted_; }
  [[nodiscard]] std::uint64_t begun() const { return begun_; }
  [[nodiscard]] std::uint64_t passed() const { return passed_; }

 private:
  std::atomic<std::uint64_t> wanted_{0};
  std::atomic<std::uint64_t> begun_{0};
  std::atomic<std::uint64_t> passed_{0};
};

struct Leadership {
  /// True if this node is the leader and its log holds every committed batch, so it can accept requests. Relaxed
  /// ordering suffices because the flag is only a hint: the sequencer makes the final decision.
  std::atomic<bool> sequencing{false};
  std::atomic<std::uint64_t> leader{0};  ///< Id of the current leader, or 0 if unknown.
  /// Counts the times that this node stopped accepting requests. A step-down can drop a request, and later requests of
  /// the same connection must then not run. A client I/O thread therefore disconnects its clients when the count
  /// changes, even if the node is the leader again. It also tags each record that it queues with the count, and the
  /// sequencer discards records with an old tag.
  std::atomic<std::uint64_t> step_downs{0};
  /// True while the memory of this node or of a voter is full. Relaxed, because it guards no data.
  std::atomic<bool> memory_full{false};
  ReadRounds reads = {};
  MemberDirectory members = {};

  /// Clears `sequencing` and returns the new value of `step_downs`. Replicator thread only.
  std::uint64_t step_down() {
    sequencing.store(false, std::memory_order_relaxed);
    return step_downs.fetch_add(1, std::memory_order_release) + 1;  // Pairs with Intake::follow_leadership().
  }
};

}  // namespace lockstep
