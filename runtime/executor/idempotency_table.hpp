// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One shard's record of the requests that carried an idempotency key, and of their replies. It shares the arena of the
/// SessionTable, so it is hashed, snapshotted and identical on all replicas.
///
/// A key is kept for idempotency_window_ms of journal time after its first use, and for as long as its request runs. It
/// is never evicted earlier. To bound memory, a client identity (principal) cannot add keys once its entries use four
/// times the table's remaining free space. That leaves room for other principals. Later requests remove the expired
/// keys.
///
/// The owning executor calls the table between handlers.

#include <cstdint>
#include <optional>
#include <vector>

#include "lockstep/hash_map.hpp"
#include "lockstep/map.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/executor/deduplication.hpp"

namespace lockstep {

class IdempotencyTable {
 public:
  /// The approximate memory for a key and its index entries, excluding the reply.
  static constexpr std::uint64_t key_bytes = 144;
  static constexpr std::uint32_t root_bytes = 64;

  struct Attempt {
    RequestKey id;  ///< The hash of the request's idempotency key; see is_keyed().
    std::uint64_t seq = 0;
    std::int64_t time_ns = 0;
    std::uint64_t principal = 0;
    std::uint64_t fingerprint = 0;  ///< The hash of the message.
    std::uint64_t route = 0;
  };

  /// Opens the table that is stored in `arena`. Its header (Root) takes root_bytes at `root_offset` in the arena's
  /// first block. If those bytes are all zero, the table is empty.
  IdempotencyTable(Arena& arena, std::uint32_t root_offset, const Genesis& genesis)
      : arena_(arena),
        root_offset_(root_offset),
        window_ns_(std::int64_t{genesis.idempotency_window_ms} * 1'000'000),
        max_bytes_(genesis.idempotency_bytes) {}

  /// Checks whether a request is a duplicate. If the request is new or still running, also remembers its connection, so
  /// that take_waiter() can later tell where to send the reply.
  [[nodiscard]] RequestAdmission admit(const Attempt& attempt);
  /// Caches the reply to a running request. Returns false if the request is not running.
  [[nodiscard]] bool reply(const RequestKey& id, const CachedReply& reply);
  /// Once request `id` has finished, returns one of the connections that are waiting for its reply, and removes it from
  /// the waiting list. Returns nullopt if no connection is waiting or the request is still running.
  [[nodiscard]] std::optional<std::uint64_t> take_waiter(const RequestKey& id);

  [[nodiscard]] bool is_running(const RequestKey& id) const;
  [[nodiscard]] bool has_running() const { return root().running != 0; }
  /// Appends the running requests to `ids`. Takes linear time.
  void list_running(std::vector<RequestKey>& ids) const;

 private:
  struct Entry {
    std::uint64_t seq = 0;
    std::int64_t time_ns = 0;
    std::uint64_t principal = 0;
    std::uint64_t fingerprint = 0;
    Link payload = {};
    std::uint32_t length = 0;
    std::uint32_t message_type = 0;
    TrapKind trap = TrapKind::none;
    EffectKind kind = EffectKind::nothing;
    Verdict verdict = Verdict::attached;  ///< What admit() returns if the client retries this request.
  };
  struct Root {
    HashMap<RequestKey, Entry> entries;
    Map<std::uint64_t, RequestKey> completed;  ///< Keyed by sequence number, so the oldest comes first.
    Map<std::uint64_t, std::uint64_t> bytes_by_principal;
    std::uint64_t bytes = 0;
    std::uint64_t running = 0;
  };
  static_assert(sizeof(Entry) == 48 && sizeof(Root) == root_bytes);
  struct Waiter {
    RequestKey id;
    std::uint64_t route = 0;
  };

  [[nodiscard]] Root& root() const { return *reinterpret_cast<Root*>(arena_.at(Arena::first_block) + root_offset_); }
  [[nodiscard]] bool has_room(std::uint64_t principal, std::uint64_t bytes) const;
  void charge(std::uint64_t principal, std::uint64_t bytes);
  bool remove_if_expired(RequestKey id, std::int64_t now_ns);
  void remove_expired(const Attempt& attempt);

  Arena& arena_;
  std::uint32_t root_offset_;
  std::int64_t window_ns_;
  std::uint64_t max_bytes_;
  std::vector<Waiter> waiters_;  ///< Not replicated state, because connections do not survive a restart.
};

}  // namespace lockstep
