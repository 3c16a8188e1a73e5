// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Copies actors into smaller arenas, at the end of a batch.
///
/// An actor is due if a step of the batch has freed memory, at most a third of its arena is still live, and that part
/// is at most max_live_bytes. A copy has no free blocks, so the actor must free twice as much as the next copy
/// takes. An actor is also due, at any size, if its handler or an operator's record asks.
///
/// A compaction changes the state hash. The decision therefore depends only on the batch and on the arenas that it has
/// changed in one shard. The executors divide the budget of a batch without communicating. Two shards may each copy
/// max_live_bytes: that of the last request, and one that rotates with the batch index. The others have equal parts of
/// shared_budget_bytes. An actor that does not fit gets a timer for the next batch. That timer is in its arena, so it
/// survives a snapshot, makes a replay load the actor, and makes an idle leader append a batch.
///
/// Executor thread only, except for find_receipt().

#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <vector>

#include "base/error.hpp"
#include "runtime/executor/maintenance/compaction_receipt.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

class ActorHost;
class DeliveryObserver;
struct BatchHeader;

class CorruptionAlarm;

class Compactor {
 public:
  /// The most live bytes of an actor that is compacted without a request.
  static constexpr std::uint64_t max_live_bytes = 8U << 20U;
  static constexpr std::uint64_t shared_budget_bytes = 4U << 20U;

  Compactor(ActorHost& host, std::uint32_t shards);
  ~Compactor();
  Compactor(const Compactor&) = delete;
  Compactor& operator=(const Compactor&) = delete;

  /// Call after the commit of each step that has used the allocator. `before` is the header at the start of the step.
  void note_commit(Arena& arena, const ArenaHeader& before) {
    if (arena.header().allocated_bytes < before.allocated_bytes || arena.spare_bytes() != 0) note_freed(arena);
  }
  /// Makes an actor due, as Context::compact() does.
  void request(const Address& actor) { candidates_[actor].is_requested = true; }
  /// Executes an operator's record for an actor of this executor. `attempt` identifies its receipt.
  void request(const Address& actor, std::uint64_t attempt);
  /// Considers an actor again, when the timer of its postponed compaction fires.
  void resume(const Address& actor, std::uint64_t spare_bytes);
  /// Returns true if the batch needs end_batch().
  [[nodiscard]] bool has_candidates() const { return !candidates_.empty(); }
  /// Compacts the due actors. Call after the stopped actors are removed, and before the state is hashed.
  void end_batch(const BatchHeader& batch, std::span<const std::byte> records, DeliveryObserver* observer);

  /// Sets the alarm to raise if a due actor is corrupt. It must outlive the compactor.
  void report_corruption_to(CorruptionAlarm& alarm) { alarm_ = &alarm; }
  /// Returns true if corruption has prevented a compaction that the peers and a replay make. The batch's hashes would
  /// differ from theirs, so it must not finish until the alarm is exposed.
  [[nodiscard]] bool must_hold_batch() const;

  /// Returns the result of a record, if it is one of the last 256 that this executor has run.
  [[nodiscard]] std::optional<CompactionReceipt> find_receipt(std::uint64_t attempt) const;

 private:
  struct Candidate {
    bool is_requested = false;
    std::uint64_t spare_bytes = 0;  ///< See Arena::spare_bytes().
    std::vector<std::uint64_t> attempts = {};
  };
  class Copier;

  void note_freed(Arena& arena);
  void add_candidate(const Arena& arena, std::int64_t spare_bytes);
  [[nodiscard]] bool try_within(std::uint64_t& budget_bytes, const Actor& actor, const Candidate& candidate,
                                DeliveryObserver* observer);
  [[nodiscard]] Result<CompactionReceipt> compact(const Actor& actor, const Candidate& candidate,
                                                  std::uint64_t max_bytes, DeliveryObserver* observer);
  void report_failure(const Actor& actor, const Error& error);
  void keep_receipts(CompactionReceipt receipt, const Candidate& candidate);

  ActorHost& host_;
  std::uint32_t shards_;
  std::map<Address, Candidate> candidates_;
  std::unique_ptr<Copier> copier_;  // Null until the first compaction.
  std::uint64_t failures_ = 0;
  CorruptionAlarm* alarm_ = nullptr;
  bool has_raised_alarm_ = false;
  mutable std::mutex receipts_mutex_;
  std::vector<CompactionReceipt> receipts_;
};

}  // namespace lockstep
