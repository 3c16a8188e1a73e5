// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/diagnostics/lost_messages.hpp"

#include <algorithm>
#include <cstring>

namespace lockstep {
namespace {

/// Adds `loss` to the element with its key, or else appends it.
void add_loss(std::vector<Loss>& losses, const Loss& loss) {
  const auto known = std::ranges::find(losses, loss.key(), &Loss::key);
  if (known == losses.end()) return losses.push_back(loss);

  known->count += loss.count;
  known->first = std::min(known->first, loss.first);
  known->latest = std::max(known->latest, loss.latest);
}

/// Returns true if a shard's list can count `loss` under its own key, and still has room for the overflow.
bool has_room_for(const std::vector<Loss>& losses, const Loss& loss) {
  if (losses.size() + 1 < Loss::max_per_shard) return true;
  return std::ranges::contains(losses, loss.key(), &Loss::key);
}

}  // namespace

std::optional<InvocationId> dismissed_by(const RecordView& record) {
  if (record.header->kind != RecordKind::dismiss || record.payload.size() != sizeof(InvocationId)) return std::nullopt;

  InvocationId seen;
  std::memcpy(static_cast<void*>(&seen), record.payload.data(), sizeof seen);
  return seen;
}

std::vector<Loss> merge_losses(std::span<const Loss> losses) {
  std::vector<Loss> merged;
  for (const Loss& loss : losses) add_loss(merged, loss);

  // The messages of a runaway share an invocation. Their keys keep the order independent of the executors.
  std::ranges::sort(merged, {}, [](const Loss& loss) { return std::tuple(loss.first, loss.key()); });
  return merged;
}

void LostMessages::add(const Delivery& message, TrapKind trap, const InvocationId& invocation) {
  const Loss loss{.actor_type = message.target.type,
                  .message_type = message.message_type,
                  .trap = trap,
                  .count = 1,
                  .first = invocation,
                  .latest = invocation};
  const Loss overflow{.count = 1, .first = invocation, .latest = invocation};

  std::vector<Loss>& losses = by_shard_[invocation.shard];
  add_loss(losses, has_room_for(losses, loss) ? loss : overflow);
  has_changed_ = true;
  if (trap != TrapKind::skipped) return;

  const std::lock_guard lock(mutex_);
  if (skipped_sends_.size() == SkippedSend::max_per_executor) skipped_sends_.erase(skipped_sends_.begin());
  skipped_sends_.push_back(
      {invocation, message.target, message.message_type, {message.payload.begin(), message.payload.end()}});
}

void LostMessages::dismiss(const InvocationId& seen) {
  for (auto& [shard, losses] : by_shard_) std::erase_if(losses, [&](const Loss& loss) { return loss.latest <= seen; });
  has_changed_ = true;
}

std::span<const Loss> LostMessages::of_shard(std::uint32_t shard) const {
  const auto found = by_shard_.find(shard);
  if (found == by_shard_.end()) return {};
  return found->second;
}

void LostMessages::restore(std::uint32_t shard, std::span<const Loss> losses) {
  if (losses.empty()) {
    by_shard_.erase(shard);
  } else {
    by_shard_[shard].assign(losses.begin(), losses.end());
  }
  has_changed_ = true;
}

std::vector<Loss> LostMessages::list() const {
  const std::lock_guard lock(mutex_);
  return published_;
}

std::vector<SkippedSend> LostMessages::skipped_sends() const {
  const std::lock_guard lock(mutex_);
  return skipped_sends_;
}

void LostMessages::publish_changes() {
  const std::lock_guard lock(mutex_);
  published_.clear();
  for (const auto& [shard, losses] : by_shard_) published_.append_range(losses);

  std::uint64_t count = 0;
  for (const Loss& loss : published_) count += loss.count;
  count_.set(count);
  has_changed_ = false;
}

}  // namespace lockstep
