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
/// * A sixteenth of a pool is lent only to the principals of the credentials file. To other clients it is never free.
///   What those principals hold beyond half of this reserve is deducted from it, down to a quarter. A busy service thus
///   uses its reserve, and does not take all that remains for the users.
/// * The last quarter of the other borrowed memory, and that reserve, are only for principals that hold little in the
///   shard: at most four times the free memory per shard. This is a "dynamic threshold" (Choudhury and Hahne, IEEE/ACM
///   Transactions on Networking, 1998).
/// * The threshold ignores another sixteenth of the small pool, which is thus left for minimum shares. A principal gets
///   its minimum share of a shard while any memory is free. No record of a request may be discarded, so enough
///   principals can fill any store. Minimum shares make that number linear in its size instead of logarithmic.
///
/// With a sixteenth of the pool free, the threshold equals a shard's own part. A principal that is alone must hold more
/// than that part to borrow. It therefore leaves about a sixteenth free besides both reserves, in whatever order it
/// fills the shards.
///
/// A member may lack the memory for all this. The leader then writes a second limit into each batch, for all users
/// together (RecordHeader::user_reply_kib). It has the same pools. In the second half of each, a user may hold only the
/// free memory per shard. This limit can fall below what users already hold, so it does not apply to minimum shares.

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <mutex>
#include <optional>
#include <utility>
#include <vector>

#include "base/metrics.hpp"
#include "journal/format/batch.hpp"
#include "lockstep/address.hpp"
#include "lockstep/detail/prefetch_line.hpp"
#include "lockstep/limits.hpp"
#include "runtime/core/batch_pool.hpp"

namespace lockstep {

struct ReplyChunk {
  ReplyChunk* next;
  std::byte data[120];
};
static_assert(sizeof(ReplyChunk) == 128);

/// What each class of principals holds, by pool.
struct ReplyTotals {
  std::array<std::uint64_t, 2> service_bytes = {};
  std::array<std::uint64_t, 2> user_bytes = {};
};

/// The part of the store that a node's executors share. Thread-safe.
class SharedReplyStore {
 public:
  /// No executor may be more than `max_lead` batches ahead of another.
  SharedReplyStore(std::uint32_t executors, std::uint32_t max_lead);

  /// Returns the memory that the executors have taken. Each may keep 1 MiB more than it needs.
  [[nodiscard]] std::uint64_t taken_bytes() const { return taken_bytes_.value(); }

 private:
  friend class ReplyStore;

  /// What an executor's shards held after one batch.
  struct Usage {
    std::array<std::uint64_t, 2> borrowed_bytes = {};  ///< By pool.
    ReplyTotals totals = {};
    std::uint64_t running = 0;  ///< Requests that can get their reply in any later batch.
  };
  struct History {
    SharedCursor count;         ///< Number of Usages published.
    std::vector<Usage> usages;  ///< A circular buffer; its size is a power of two.
  };

  std::vector<History> histories_;
  std::mutex mutex_;  // Guards the next three members. It is taken once for a list of chunks.
  std::vector<std::unique_ptr<ReplyChunk[]>> blocks_;
  std::vector<ReplyChunk*> free_lists_;
  Counter taken_bytes_;  // Readers need no lock.
};

/// One executor's access to the store. Executor thread only.
class ReplyStore {
 public:
  enum Pool : std::uint8_t { small, large };
  static constexpr std::uint32_t max_small_reply_bytes = 4096;
  /// The memory that the record of one request counts for: its chunk, and its place in a queue and an index.
  static constexpr std::uint64_t request_bytes = sizeof(ReplyChunk) + 16;
  enum class Room : std::uint8_t {
    yes,
    no,
    unknown,  ///< Another executor has not finished the previous batch. Ask again later.
  };

  /// A client's demand for more memory in one shard.
  struct Claim {
    Principal principal = anonymous;
    std::uint64_t held_bytes = 0;  ///< What the client already holds there.
    std::uint64_t bytes = 0;
    std::uint64_t assured_bytes = 0;  ///< Must fit too, but is mostly returned at once. The threshold ignores it.
  };

  [[nodiscard]] static constexpr std::uint64_t pool_bytes(std::uint64_t limit_bytes, Pool pool) {
    return limit_bytes / 4 * (pool == small ? 3 : 1);
  }

  ReplyStore(const Limits& limits, SharedReplyStore& shared, std::uint32_t executor);

  /// `batch` must stay readable until end_batch().
  void begin_batch(const BatchView& batch) {
    batch_ = batch;
    const auto* const first = reinterpret_cast<const RecordHeader*>(batch.payload.data());
    const std::uint32_t kib = batch.payload.size() >= sizeof(RecordHeader) ? first->user_reply_kib : 0;
    if (kib != user_reply_kib_) [[unlikely]]
      set_user_limit(kib);
  }
  /// `running` is the number of this executor's requests that have no reply yet.
  void end_batch(std::uint64_t running, const ReplyTotals& totals);
  /// Call once, after charging for the contents of a snapshot and before the first batch of any executor.
  void resume(std::uint64_t running, const ReplyTotals& totals);

  /// Returns true if `bytes` more fit in the shard's own part of both limits, so that room() would agree for any
  /// client.
  [[nodiscard]] bool has_own_room(Pool pool, std::uint32_t shard, std::uint64_t bytes) const {
    return used_bytes(pool, shard) + bytes <= unchecked_bytes_[pool];
  }
  /// Tells whether `shard` may grant a claim.
  [[nodiscard]] Room room(Pool pool, std::uint32_t shard, const Claim& claim);
  [[nodiscard]] std::uint64_t own_bytes(Pool pool) const { return own_bytes_[pool]; }
  [[nodiscard]] const SharedReplyStore& shared() const { return shared_; }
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
    prefetch_line(free_->next);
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
    std::array<std::uint64_t, 2> free_bytes = {};  ///< What was not borrowed, including the reserve.
    std::array<std::uint64_t, 2> reserve_bytes = {};
    std::array<std::uint64_t, 2> user_bytes = {};
  };
  /// What a shard held in a pool when it first checked the users' limit in a batch.
  struct Baseline {
    std::uint64_t batch = UINT64_MAX;
    std::uint64_t used_bytes = 0;
  };

  void set_user_limit(std::uint32_t kib);
  [[nodiscard]] bool fits_user_limit(Pool pool, std::uint32_t shard, const Claim& claim, const Offer& offer);
  [[nodiscard]] std::optional<Offer> compute_offer();
  [[nodiscard]] SharedReplyStore::Usage measure(std::uint64_t running, const ReplyTotals& totals);
  void take_list();
  void return_list();

  ReplyChunk* free_ = nullptr;
  std::size_t free_count_ = 0;
  std::vector<Share> shares_;  // Indexed by shard.
  std::array<std::uint64_t, 2> own_bytes_ = {};
  std::array<std::uint64_t, 2> lendable_bytes_ = {};  // Includes the reserve.
  std::array<std::uint64_t, 2> reserve_bytes_ = {};
  std::array<std::uint64_t, 2> unchecked_bytes_ = {};  // See has_own_room().
  std::uint64_t minimum_share_bytes_ = 0;              // Of the small pool, in each shard.
  std::uint32_t user_reply_kib_ = 0;
  std::vector<std::array<Baseline, 2>> baselines_;  // Indexed by shard and pool.
  SharedReplyStore& shared_;
  SharedReplyStore::History& history_;
  std::uint64_t batches_ = 0;  // Number of batches finished.
  BatchView batch_;
  std::optional<Offer> offer_;
  bool may_have_borrowed_ = false;
  std::vector<bool> is_active_;  // Scratch space for compute_offer().
};

}  // namespace lockstep
