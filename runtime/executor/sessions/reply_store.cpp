// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/sessions/reply_store.hpp"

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
    : shares_(limits.shards),
      baselines_(limits.shards),
      shared_(shared),
      history_(shared.histories_[executor]),
      is_active_(limits.shards) {
  for (const Pool pool : {small, large}) {
    const std::uint64_t bytes = pool_bytes(limits.reply_bytes, pool);
    own_bytes_[pool] = bytes / 4 / limits.shards;
    lendable_bytes_[pool] = bytes - own_bytes_[pool] * limits.shards;
    reserve_bytes_[pool] = bytes / 16;
  }
  unchecked_bytes_ = own_bytes_;
  constexpr std::uint64_t principals = 256;
  minimum_share_bytes_ =
      std::clamp(reserve_bytes_[small] / limits.shards / principals, request_bytes, 8 * request_bytes);
}

[[gnu::noinline]] void ReplyStore::set_user_limit(std::uint32_t kib) {
  user_reply_kib_ = kib;
  unchecked_bytes_ = own_bytes_;
  if (kib == 0) return;
  for (const Pool pool : {small, large})
    unchecked_bytes_[pool] =
        std::min(own_bytes_[pool], pool_bytes(std::uint64_t{kib} << 10U, pool) / 8 / shares_.size());
}

void ReplyStore::end_batch(std::uint64_t running, const ReplyTotals& totals) {
  // Return the chunks first. Otherwise an executor that borrows the freed memory could allocate new chunks for it.
  while (free_count_ > max_kept_chunks) return_list();
  ++batches_;
  history_.usages[batches_ & (history_.usages.size() - 1)] = measure(running, totals);
  history_.count.publish(batches_ + 1);
  offer_.reset();
}

[[gnu::noinline]] void ReplyStore::resume(std::uint64_t running, const ReplyTotals& totals) {
  may_have_borrowed_ = true;
  history_.usages[batches_ & (history_.usages.size() - 1)] = measure(running, totals);
}

SharedReplyStore::Usage ReplyStore::measure(std::uint64_t running, const ReplyTotals& totals) {
  SharedReplyStore::Usage usage{.totals = totals, .running = running};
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
  const bool is_minimum = pool == small && claim.held_bytes + claim.bytes <= minimum_share_bytes_;
  const bool is_limited = user_reply_kib_ != 0 && is_user(claim.principal) && !is_minimum;
  const std::uint64_t peak_bytes = wanted_bytes + claim.assured_bytes;
  if (peak_bytes <= (is_limited ? unchecked_bytes_ : own_bytes_)[pool]) return Room::yes;
  if (!offer_) offer_ = compute_offer();
  if (!offer_) return Room::unknown;
  if (is_limited && !fits_user_limit(pool, shard, claim, *offer_)) return Room::no;
  if (peak_bytes <= own_bytes_[pool]) return Room::yes;
  may_have_borrowed_ = true;
  const std::uint64_t active = offer_->active_shards;
  const auto is_granted_from = [&](std::uint64_t offered_bytes, std::uint64_t withheld_bytes) {
    const std::uint64_t limit = own_bytes_[pool] + shares_[shard].borrowed_bytes[pool] + offered_bytes / active;
    if (peak_bytes > limit) return false;
    // A shard cannot know what the others have taken in this batch, so it assumes that they have as much left as it
    // has.
    const std::uint64_t free_bytes = (limit - wanted_bytes) * active;
    return is_minimum || free_bytes > (lendable_bytes_[pool] - reserve_bytes_[pool]) / 4 ||
           claim.held_bytes + claim.bytes <= 4 * (free_bytes - std::min(free_bytes, withheld_bytes)) / shares_.size();
  };
  // While the reserve is in use, memory that becomes free in the batch must refill it.
  const std::uint64_t reserve = std::min(offer_->free_bytes[pool], offer_->reserve_bytes[pool]);
  const std::uint64_t minimum_shares_bytes = pool == small ? reserve_bytes_[small] : 0;
  if (reserve == offer_->reserve_bytes[pool] &&
      is_granted_from(offer_->free_bytes[pool] - reserve, minimum_shares_bytes))
    return Room::yes;
  if (!has_reserve(claim.principal)) return Room::no;
  // What users have borrowed in this batch must not count against a service that holds little.
  const bool holds_little = claim.held_bytes + claim.bytes <= reserve / 2 / shares_.size();
  return is_granted_from(holds_little ? offer_->free_bytes[pool] : reserve, 0) ? Room::yes : Room::no;
}

bool ReplyStore::fits_user_limit(Pool pool, std::uint32_t shard, const Claim& claim, const Offer& offer) {
  Baseline& baseline = baselines_[shard][pool];
  if (baseline.batch != batches_) baseline = {batches_, used_bytes(pool, shard)};
  const std::uint64_t wanted_bytes = used_bytes(pool, shard) + claim.bytes;
  const std::uint64_t grown_bytes = wanted_bytes - std::min(wanted_bytes, baseline.used_bytes);
  // The shard assumes that each active shard has grown as much in this batch.
  const std::uint64_t total_bytes = offer.user_bytes[pool] + grown_bytes * offer.active_shards;
  const std::uint64_t limit_bytes = pool_bytes(std::uint64_t{user_reply_kib_} << 10U, pool);
  const std::uint64_t free_bytes = limit_bytes - std::min(limit_bytes, total_bytes);
  return free_bytes > limit_bytes / 2 || claim.held_bytes + claim.bytes <= free_bytes / shares_.size();
}

[[gnu::noinline]] std::optional<ReplyStore::Offer> ReplyStore::compute_offer() {
  std::array<std::uint64_t, 2> free_bytes = lendable_bytes_;
  ReplyTotals totals;
  std::uint64_t active = 0;
  for (const SharedReplyStore::History& history : shared_.histories_) {
    if (history.count.read() <= batches_) return std::nullopt;
    const SharedReplyStore::Usage& usage = history.usages[batches_ & (history.usages.size() - 1)];
    for (const Pool pool : {small, large}) {
      free_bytes[pool] -= std::min(free_bytes[pool], usage.borrowed_bytes[pool]);
      totals.service_bytes[pool] += usage.totals.service_bytes[pool];
      totals.user_bytes[pool] += usage.totals.user_bytes[pool];
    }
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
    return whole - (std::clamp(totals.service_bytes[pool], whole / 2, whole + whole / 4) - whole / 2);
  };
  return Offer{active, free_bytes, {reserve_of(small), reserve_of(large)}, totals.user_bytes};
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
