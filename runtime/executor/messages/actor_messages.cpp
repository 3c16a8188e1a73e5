// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/messages/actor_messages.hpp"

#include <algorithm>
#include <tuple>

namespace lockstep {
namespace {

constexpr std::size_t first_entries = 4096;
constexpr std::size_t mailbox_chunk_bytes = 8U << 20U;

}  // namespace

MessageRings::MessageRings(std::uint32_t executors, std::size_t ring_bytes, std::size_t message_bytes)
    : executors_(executors) {
  rings_.resize(std::size_t{executors} * executors);
  for (std::uint32_t from = 0; from < executors; ++from) {
    for (std::uint32_t to = 0; to < executors; ++to) {
      if (from != to)
        rings_[from * executors + to] = std::make_unique<ByteRing>(ring_bytes, Envelope::max_bytes(message_bytes));
    }
  }
}

Mailbox::Mailbox() : newest_(&chunks_.emplace_back(mailbox_chunk_bytes).frames) {
  entries_.reserve(first_entries);
  merged_.reserve(first_entries);
  run_ends_.reserve(first_entries);
}

[[gnu::noinline]] std::byte* Mailbox::add_chunk(std::size_t bytes) {
  newest_ = &chunks_.emplace_back(std::max(mailbox_chunk_bytes, bytes)).frames;
  return newest_->allocate_bytes(static_cast<std::uint32_t>(bytes));
}

[[gnu::noinline]] void Mailbox::grow() {
  entries_.reserve(2 * entries_.capacity());
}

[[gnu::noinline]] void Mailbox::sort(bool out_of_order) {
  if (!may_be_unsorted_ && !out_of_order) return;
  // Messages are normally sorted by the journal record that caused them (cause_seq). `out_of_order` means that a shard
  // sent its messages in a different order. Ignore cause_seq then, because one sender's messages must arrive in the
  // order sent.
  if (out_of_order)
    for (Entry& entry : entries_) entry.cause_seq = 0;
  const auto is_before = [](const Entry& a, const Entry& b) {
    if (a.cause_seq != b.cause_seq) return a.cause_seq < b.cause_seq;
    return std::tie(a.message->sender_type, a.message->sender_key) <
           std::tie(b.message->sender_type, b.message->sender_key);
  };
  // Each executor's messages usually arrive in order, so merge the sorted runs (a natural merge sort). The merge
  // is stable, which keeps one sender's messages in the order sent.
  run_ends_.clear();
  for (auto at = entries_.begin(); at != entries_.end();) {
    at = std::is_sorted_until(at, entries_.end(), is_before);
    run_ends_.push_back(&at[-1] + 1);
  }
  for (std::size_t width = 1; width < run_ends_.size(); width *= 2) {
    for (std::size_t run = 0; run + width < run_ends_.size(); run += 2 * width) {
      Entry* const first = run == 0 ? entries_.data() : run_ends_[run - 1];
      Entry* right = run_ends_[run + width - 1];
      Entry* const last = run_ends_[std::min(run + 2 * width, run_ends_.size()) - 1];
      merged_.assign(first, right);
      Entry* to = first;
      for (const Entry& left : merged_) {
        while (right != last && is_before(*right, left)) *to++ = *right++;
        *to++ = left;
      }
    }
  }
}

void Mailbox::clear() {
  entries_.clear();
  may_be_unsorted_ = false;
  next_seq_ = 0;
  while (chunks_.size() > 1) chunks_.pop_back();
  newest_ = &chunks_.front().frames;
  newest_->purge();
}

}  // namespace lockstep
