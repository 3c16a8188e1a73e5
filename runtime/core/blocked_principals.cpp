// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/blocked_principals.hpp"

#include <algorithm>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep {

std::optional<BlockOrder> BlockOrder::of(const RecordView& record) {
  if (record.header->kind != RecordKind::block && record.header->kind != RecordKind::unblock) return std::nullopt;
  if (record.payload.size() != sizeof(BlockOrder)) return std::nullopt;
  const auto& order = *reinterpret_cast<const BlockOrder*>(record.payload.data());
  return order.principal != anonymous ? std::optional(order) : std::nullopt;
}

void BlockedPrincipals::apply(RecordKind kind, const BlockOrder& order, std::uint64_t batch) {
  const std::lock_guard lock(mutex_);
  const auto position = std::ranges::lower_bound(principals_, order.principal);
  const bool was_blocked = position != principals_.end() && *position == order.principal;
  const bool blocks = kind == RecordKind::block;
  const bool is_full = blocks && !was_blocked && principals_.size() == max_size;
  if (receipts_.size() == max_receipts) receipts_.erase(receipts_.begin());
  receipts_.push_back({kind, order, batch, is_full});
  if (is_full || blocks == was_blocked) return;
  const std::uint64_t term = digest_of_blocked({&order.principal, 1});
  if (blocks) {
    principals_.insert(position, order.principal);
    digest_.fetch_add(term, std::memory_order_relaxed);
  } else {
    principals_.erase(position);
    digest_.fetch_sub(term, std::memory_order_relaxed);
  }
  version_.fetch_add(1, std::memory_order_relaxed);
}

void BlockedPrincipals::restore(std::span<const Principal> principals) {
  LOCKSTEP_ASSERT(principals.size() <= max_size && std::ranges::is_sorted(principals),
                  "the blocked principals of a snapshot must be bounded and sorted");
  const std::lock_guard lock(mutex_);
  principals_.assign(principals.begin(), principals.end());
  digest_.store(digest_of_blocked(principals), std::memory_order_relaxed);
  version_.fetch_add(1, std::memory_order_relaxed);
}

std::vector<Principal> BlockedPrincipals::list() const {
  const std::lock_guard lock(mutex_);
  return principals_;
}

std::size_t BlockedPrincipals::size() const {
  const std::lock_guard lock(mutex_);
  return principals_.size();
}

std::optional<BlockedPrincipals::Receipt> BlockedPrincipals::find_receipt(RecordKind kind,
                                                                          const BlockOrder& order) const {
  const std::lock_guard lock(mutex_);
  for (const Receipt& receipt : receipts_)
    if (receipt.kind == kind && receipt.order == order) return receipt;
  return std::nullopt;
}

std::uint64_t digest_of_blocked(std::span<const Principal> principals) {
  std::uint64_t sum = 0;
  for (const Principal principal : principals)
    sum += xxh3_64_of(principal, static_cast<std::uint64_t>(RecordKind::block));
  return sum;
}

}  // namespace lockstep
