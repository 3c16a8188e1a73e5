// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The principals that an operator has blocked. The set is replicated state: `block` and `unblock` records change it,
/// and it belongs to the tables and the state hash of shard 0. It does not affect handlers. The client I/O threads each
/// keep a copy, against which they authenticate.
///
/// Only the executor of shard 0 changes the set. All functions are thread-safe.

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <mutex>
#include <optional>
#include <span>
#include <vector>

#include "journal/format/batch.hpp"
#include "lockstep/address.hpp"

namespace lockstep {

/// The payload of a `block` or `unblock` record.
struct BlockOrder {
  Principal principal = anonymous;
  std::uint64_t attempt = 0;  ///< A random number, by which the operator's command recognizes its own record.

  /// Returns nullopt for another kind of record, and for an invalid payload.
  [[nodiscard]] static std::optional<BlockOrder> of(const RecordView& record);
  bool operator==(const BlockOrder&) const = default;
};
static_assert(sizeof(BlockOrder) == 16 && offsetof(BlockOrder, attempt) == 8);

/// Has its own cache lines, because each client I/O thread reads version() in each poll.
class alignas(128) BlockedPrincipals {
 public:
  /// A record that would exceed this size has no effect.
  static constexpr std::size_t max_size = UINT16_MAX;

  /// The result of an executed record.
  struct Receipt {
    RecordKind kind = RecordKind::block;
    BlockOrder order = {};
    std::uint64_t batch = 0;
    bool was_full = false;
  };

  /// Executes a committed record of batch `batch`.
  void apply(RecordKind kind, const BlockOrder& order, std::uint64_t batch);
  /// Replaces the set by that of a snapshot, which is in ascending order.
  void restore(std::span<const Principal> principals);

  /// Returns a copy of the set, in ascending order.
  [[nodiscard]] std::vector<Principal> list() const;
  [[nodiscard]] std::size_t size() const;
  /// Returns the set's part of the state hash. Takes no lock.
  [[nodiscard]] std::uint64_t digest() const { return digest_.load(std::memory_order_relaxed); }
  /// Returns a number that starts at 0 and rises when the set changes. Read it before list(). Takes no lock.
  [[nodiscard]] std::uint64_t version() const { return version_.load(std::memory_order_relaxed); }
  /// Returns the result of a record, if it is one of the last 256 that this process has executed.
  [[nodiscard]] std::optional<Receipt> find_receipt(RecordKind kind, const BlockOrder& order) const;

 private:
  static constexpr std::size_t max_receipts = 256;

  // Both are relaxed, because the mutex orders the data.
  std::atomic<std::uint64_t> version_ = 0;
  std::atomic<std::uint64_t> digest_ = 0;
  mutable std::mutex mutex_;  // Guards the members below.
  std::vector<Principal> principals_;
  std::vector<Receipt> receipts_;
};

/// Computes BlockedPrincipals::digest(), which is 0 for the empty set.
[[nodiscard]] std::uint64_t digest_of_blocked(std::span<const Principal> principals);

}  // namespace lockstep
