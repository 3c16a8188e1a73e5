// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/reply_store.hpp"

#include <algorithm>
#include <bit>

#include "runtime/core/frames.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/core/principals.hpp"

namespace lockstep {
namespace {

constexpr std::size_t chunks_per_list = 512;
constexpr std::uint64_t list_bytes = chunks_per_list * sizeof(ReplyChunk);
/// An executor keeps up to this many free chunks for itself.
constexpr std::size_t max_kept_chunks = 8192;

}  // namespace

SharedReplyStore::SharedReplyStore(std::uint32_t executors, std::uint32_t max_lead) : histories_(executors) {
  for (History& history : histories_) {
    history.usages.resize(std::bit_ceil(std::size_t{max_lead} + 2));
    history.count.publish(1);
  }
}

ReplyStore::ReplyStore(const Limits& limits, SharedReplyStore& shared, std::uint32_t executor)
    : shares_(limits.shards), shared_(shared), history_(shared.histories_[executor]), is_active_(limits.shards) {
  for (const Pool pool : {small, large}) {
    const std::uint64_t bytes = pool_bytes(limits, pool);
    own_bytes_[pool] = bytes / 4 / limits.shards;
    lendable_bytes_[pool] = bytes - own_bytes_[pool] * limits.shards;
    reserve_bytes_[pool] = bytes / 16;
  }
}

void ReplyStore::end_batch(std::uint64_t running, const std::array<std::uint64_t, 2>& service_bytes) {
  // Return the chunks first. Otherwise an executor that borrows the freed memory could allocate new chunks for it.
  while (free_count_ > max_kept_chunks) return_list();
  ++batches_;
  history_.usages[batches_ & (history_.usages.size() - 1)] = measure(running, service_bytes);
  history_.count.publish(batches_ + 1);
  offer_.reset();
}

[[gnu::noinline]] void ReplyStore::resume(std::uint64_t running, const std::array<std::uint64_t, 2>& service_bytes) {
  may_have_borrowed_ = true;
  history_.usages[batches_ & (history_.usages.size() - 1)] = measure(running, service_bytes);
}

SharedReplyStore::Usage ReplyStore::measure(std::uint64_t running, const std::array<std::uint64_t, 2>& service_bytes) {
  SharedReplyStore::Usage usage{.service_bytes = service_bytes, .running = running};
  if (!may_have_borrowed_) return usage;
  for (Share& share : shares_) {
    for (const Pool pool : {small, large}) {
      share.borrowed_bytes[pool] = share.used_bytes[pool] - std::min(share.used_bytes[pool], own_bytes_[pool]);
      usage.borrowed_bytes[pool] += share.borrowed_bytes[pool];
    }
  }
  may_have_borrowed_ = usage.borrowed_bytes[small] + usage.borrowed_bytes[large] != 0;
  return usage;
}

[[gnu::noinline]] ReplyStore::Room ReplyStore::room(Pool pool, std::uint32_t shard, const Claim& claim) {
  const std::uint64_t wanted_bytes = used_bytes(pool, shard) + claim.bytes;
  if (wanted_bytes + claim.assured_bytes <= own_bytes_[pool]) return Room::yes;
  if (!offer_) offer_ = compute_offer();
  if (!offer_) return Room::unknown;
  may_have_borrowed_ = true;
  const std::uint64_t active = offer_->active_shards;
  const auto is_granted_from = [&](std::uint64_t offered_bytes) {
    const std::uint64_t limit = own_bytes_[pool] + shares_[shard].borrowed_bytes[pool] + offered_bytes / active;
    if (wanted_bytes + claim.assured_bytes > limit) return false;
    // A shard cannot know what the others have taken in this batch, so it assumes that they have as much left as it
    // has.
    const std::uint64_t free_bytes = (limit - wanted_bytes) * active;
    return free_bytes > (lendable_bytes_[pool] - reserve_bytes_[pool]) / 4 ||
           claim.held_bytes + claim.bytes <= 4 * free_bytes / shares_.size();
  };
  // While the reserve is in use, memory that becomes free in the batch must refill it.
  const std::uint64_t reserve = std::min(offer_->free_bytes[pool], offer_->reserve_bytes[pool]);
  if (reserve == offer_->reserve_bytes[pool] && is_granted_from(offer_->free_bytes[pool] - reserve)) return Room::yes;
  return has_reserve(claim.principal) && is_granted_from(reserve) ? Room::yes : Room::no;
}

[[gnu::noinline]] std::optional<ReplyStore::Offer> ReplyStore::compute_offer() {
  std::array<std::uint64_t, 2> free_bytes = lendable_bytes_;
  std::array<std::uint64_t, 2> service_bytes = {};
  std::uint64_t active = 0;
  for (const SharedReplyStore::History& history : shared_.histories_) {
    if (history.count.read() <= batches_) return std::nullopt;
    const SharedReplyStore::Usage& usage = history.usages[batches_ & (history.usages.size() - 1)];
    for (const Pool pool : {small, large}) free_bytes[pool] -= std::min(free_bytes[pool], usage.borrowed_bytes[pool]);
    for (const Pool pool : {small, large}) service_bytes[pool] += usage.service_bytes[pool];
    active += usage.running;
  }
  is_active_.assign(shares_.size(), false);
  for (RecordCursor records(batch_.payload); const std::optional<RecordView> record = records.next();) {
    const RecordHeader& header = *record->header;
    if (header.kind != RecordKind::message || !header.requester.is_deduplicated()) continue;
    const std::uint32_t shard =
        shard_of({header.actor_type, 0, header.key}, static_cast<std::uint32_t>(shares_.size()));
    active += is_active_[shard] ? 0U : 1U;
    is_active_[shard] = true;
  }
  active = std::clamp<std::uint64_t>(active, 1, shares_.size());
  const auto reserve_of = [&](Pool pool) {
    const std::uint64_t whole = reserve_bytes_[pool];
    return whole - (std::clamp(service_bytes[pool], whole / 2, whole + whole / 4) - whole / 2);
  };
  return Offer{active, free_bytes, {reserve_of(small), reserve_of(large)}};
}

[[gnu::noinline]] void ReplyStore::take_list() {
  const std::lock_guard lock(shared_.mutex_);
  shared_.taken_bytes_.add(list_bytes);
  if (shared_.free_lists_.empty()) {
    auto& block = shared_.blocks_.emplace_back(std::make_unique_for_overwrite<ReplyChunk[]>(chunks_per_list));
    for (std::size_t i = chunks_per_list; i-- != 0;) free(&block[i]);
    return;
  }
  free_ = shared_.free_lists_.back();
  free_count_ = chunks_per_list;
  shared_.free_lists_.pop_back();
}

[[gnu::noinline]] void ReplyStore::return_list() {
  ReplyChunk* last = free_;
  for (std::size_t i = 1; i < chunks_per_list; ++i) last = last->next;
  free_count_ -= chunks_per_list;
  ReplyChunk* const list = free_;
  free_ = std::exchange(last->next, nullptr);
  const std::lock_guard lock(shared_.mutex_);
  shared_.taken_bytes_.add(-list_bytes);
  shared_.free_lists_.push_back(list);
}

}  // namespace lockstep
