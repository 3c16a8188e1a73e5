// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The memory for stored replies, and the rules that keep all shards together within Limits::reply_bytes.
///
/// Everything is stored in chunks of 128 bytes, so freed memory serves a reply of any size and any executor.
///
/// Whether a shard has room must not depend on the number of executors, or on how far each has come. The limit is
/// therefore divided as follows, separately for two pools. The `large` pool has a quarter of the limit, and holds the
/// replies of more than 4 KiB. The `small` pool holds the other replies, and the record of each request.
///
/// * A quarter of a pool is divided equally. A shard uses its own part without asking.
/// * Shards borrow the rest. In one batch, each shard that is active in the batch may borrow an equal share of what was
///   free after the previous batch. An executor that wants to borrow waits until all have finished that batch.
/// * The last quarter of the borrowed memory is only for clients that hold little: at most four times the free memory
///   per shard. This is a "dynamic threshold" (Choudhury and Hahne, IEEE/ACM Transactions on Networking, 1998).

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <mutex>
#include <optional>
#include <utility>
#include <vector>

#include "journal/format/batch.hpp"
#include "lockstep/limits.hpp"
#include "runtime/core/batch_pool.hpp"

namespace lockstep {

struct ReplyChunk {
  ReplyChunk* next;
  std::byte data[120];
};
static_assert(sizeof(ReplyChunk) == 128);

/// The part of the store that a node's executors share. Thread-safe.
class SharedReplyStore {
 public:
  /// No executor may be more than `max_lead` batches ahead of another.
  SharedReplyStore(std::uint32_t executors, std::uint32_t max_lead);

 private:
  friend class ReplyStore;

  /// What an executor's shards held after one batch.
  struct Usage {
    std::array<std::uint64_t, 2> borrowed_bytes = {};  ///< By pool.
    std::uint64_t running = 0;                         ///< Requests that can get their reply in any later batch.
  };
  struct History {
    SharedCursor count;         ///< Number of Usages published.
    std::vector<Usage> usages;  ///< A circular buffer; its size is a power of two.
  };

  std::vector<History> histories_;
  std::mutex mutex_;  // Guards the next two members. It is taken once for a list of chunks.
  std::vector<std::unique_ptr<ReplyChunk[]>> blocks_;
  std::vector<ReplyChunk*> free_lists_;
};

/// One executor's access to the store. Executor thread only.
class ReplyStore {
 public:
  enum Pool : std::uint8_t { small, large };
  static constexpr std::uint32_t max_small_reply_bytes = 4096;
  enum class Room : std::uint8_t {
    yes,
    no,
    unknown,  ///< Another executor has not finished the previous batch. Ask again later.
  };

  ReplyStore(const Limits& limits, SharedReplyStore& shared, std::uint32_t executor);

  /// `batch` must stay readable until end_batch().
  void begin_batch(const BatchView& batch) { batch_ = batch; }
  /// `running` is the number of this executor's requests that have no reply yet.
  void end_batch(std::uint64_t running);
  /// Call once, after charging for the contents of a snapshot and before the first batch of any executor.
  void resume(std::uint64_t running);

  /// Tells whether `shard` may use `bytes` more, for a client that already holds `held_bytes` there.
  [[nodiscard]] Room room(Pool pool, std::uint32_t shard, std::uint64_t bytes, std::uint64_t held_bytes) {
    if (shares_[shard].used_bytes[pool] + bytes + held_bytes / 4 <= own_bytes_[pool]) return Room::yes;
    return borrow(pool, shard, bytes, held_bytes);
  }
  /// Returns how much `shard` may use in this batch. Call only after room() has returned `no`.
  [[nodiscard]] std::uint64_t limit_bytes(Pool pool, std::uint32_t shard) const;
  [[nodiscard]] std::uint64_t used_bytes(Pool pool, std::uint32_t shard) const {
    return shares_[shard].used_bytes[pool];
  }
  void charge(Pool pool, std::uint32_t shard, std::uint64_t bytes) { shares_[shard].used_bytes[pool] += bytes; }
  void refund(Pool pool, std::uint32_t shard, std::uint64_t bytes) { shares_[shard].used_bytes[pool] -= bytes; }

  /// Returns the chunk that was freed last, which is probably still in the cache.
  [[nodiscard]] ReplyChunk* allocate() {
    if (free_ == nullptr) [[unlikely]]
      take_list();
    --free_count_;
    __builtin_prefetch(free_->next);
    return std::exchange(free_, free_->next);
  }
  void free(void* chunk) {
    ++free_count_;
    ReplyChunk* const freed = ::new (chunk) ReplyChunk;
    freed->next = std::exchange(free_, freed);
  }

 private:
  struct Share {
    std::array<std::uint64_t, 2> used_bytes = {};
    std::array<std::uint64_t, 2> borrowed_bytes = {};  ///< As of the end of the previous batch.
  };
  /// What every executor computes alike for one batch.
  struct Offer {
    std::uint64_t active_shards = 0;
    std::array<std::uint64_t, 2> share_bytes = {};  ///< The part of the free memory that one shard may borrow.
  };

  [[nodiscard]] Room borrow(Pool pool, std::uint32_t shard, std::uint64_t bytes, std::uint64_t held_bytes);
  [[nodiscard]] std::optional<Offer> compute_offer();
  [[nodiscard]] SharedReplyStore::Usage measure(std::uint64_t running);
  void take_list();
  void return_list();

  ReplyChunk* free_ = nullptr;
  std::size_t free_count_ = 0;
  std::vector<Share> shares_;  // Indexed by shard.
  std::array<std::uint64_t, 2> own_bytes_ = {};
  std::array<std::uint64_t, 2> lendable_bytes_ = {};
  SharedReplyStore& shared_;
  SharedReplyStore::History& history_;
  std::uint64_t batches_ = 0;  // Number of batches finished.
  BatchView batch_;
  std::optional<Offer> offer_;
  bool may_have_borrowed_ = false;
  std::vector<bool> is_active_;  // Scratch space for compute_offer().
};

}  // namespace lockstep
