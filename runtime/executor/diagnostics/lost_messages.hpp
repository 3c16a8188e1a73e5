// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lists the lost messages (loss.hpp) of one executor's shards, until an operator dismisses them.
///
///     The handler that fails                  Who learns of it
///     --------------------------------------  -------------------------------------------------------------
///     A client's request                      The client
///     A call                                  The caller, in failed()
///     A timer, an outcome or upgraded()       The operator: it is stuck (stuck_handlers.hpp)
///     A send(), with `refused` or `no_actor`  Nobody: programs rely on these two traps to ignore a message
///     A send(), with any other trap           The operator: it is listed here
///
/// A message that a runaway cascade drops is listed too, under the invocation that reported the runaway in its shard.
/// A send() is listed even if a client waits for the request behind it. That client may have another reply already,
/// which only the request's own shard knows.
///
/// A shard's list depends only on the journal, and a snapshot stores it in the shard's tables. No handler can read it,
/// and the state hash does not cover it.
///
/// Executor thread only, unless a function says otherwise. Other threads see the list as it was at the end of a batch,
/// so a lost message takes no lock unless it was skipped.

#include <cstdint>
#include <map>
#include <mutex>
#include <optional>
#include <span>
#include <vector>

#include "base/metrics.hpp"
#include "journal/format/batch.hpp"
#include "lockstep/detail/delivery.hpp"
#include "runtime/executor/diagnostics/loss.hpp"

namespace lockstep {

/// Returns true if `delivery` is lost when it fails with `trap`.
[[nodiscard]] inline bool is_lost(const Delivery& delivery, TrapKind trap) {
  if (trap == TrapKind::refused || trap == TrapKind::no_actor) return false;

  const bool is_from_actor = delivery.sender.type != 0 && !delivery.is_timer() && !delivery.is_upgrade();
  return is_from_actor && delivery.role == MessageRole::plain;
}

/// Returns the invocation in a `dismiss` record, or nullopt for another kind of record or an invalid payload.
[[nodiscard]] std::optional<InvocationId> dismissed_by(const RecordView& record);

/// Combines the Losses that have the same key. The result is in the order of the first invocations.
[[nodiscard]] std::vector<Loss> merge_losses(std::span<const Loss> losses);

/// A sent message that was lost because it crashes the program. No snapshot stores it.
struct SkippedSend {
  static constexpr std::size_t max_per_executor = 16;

  InvocationId invocation;
  Address receiver;
  std::uint32_t message_type = 0;
  std::vector<std::byte> payload;
};

class LostMessages {
 public:
  /// Counts one lost message in the shard of `invocation`.
  void add(const Delivery& message, TrapKind trap, const InvocationId& invocation);
  /// Removes each Loss whose latest invocation is at most `seen`. A Loss with a later one stays as it is.
  void dismiss(const InvocationId& seen);

  [[nodiscard]] std::span<const Loss> of_shard(std::uint32_t shard) const;
  /// Sets the list of a shard to that of a snapshot.
  void restore(std::uint32_t shard, std::span<const Loss> losses);

  /// Makes the changes visible to other threads. Call between batches.
  void publish() {
    if (has_changed_) [[unlikely]]
      publish_changes();
  }
  /// Returns the published Losses of all shards, which may have equal keys. Thread-safe.
  [[nodiscard]] std::vector<Loss> list() const;
  /// Returns the latest SkippedSends of this process. Thread-safe.
  [[nodiscard]] std::vector<SkippedSend> skipped_sends() const;
  /// Returns the sum of the Losses' counts. Thread-safe, and takes no lock.
  [[nodiscard]] std::uint64_t count() const { return count_.value(); }

 private:
  void publish_changes();

  bool has_changed_ = false;
  std::map<std::uint32_t, std::vector<Loss>> by_shard_;
  Counter count_;
  mutable std::mutex mutex_;  // Guards the members below.
  std::vector<Loss> published_;
  std::vector<SkippedSend> skipped_sends_;
};

}  // namespace lockstep
