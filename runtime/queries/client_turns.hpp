// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets clients take turns with the reads that an executor serves between two batches. Executor thread only.

#include <cstdint>
#include <list>
#include <memory>
#include <optional>
#include <utility>

#include "base/clock.hpp"
#include "runtime/core/turn_queue.hpp"

namespace lockstep {

/// A queue whose clients take turns, one item at a time. The items of one client stay in order. It allocates only when
/// it grows beyond its largest size so far.
template <class Item>
class ClientQueue {
 public:
  [[nodiscard]] bool empty() const { return queued_.empty(); }

  /// `client` is a TurnTaker::hash.
  void push(Item item, std::uint64_t client) {
    if (turns_ == nullptr) turns_ = std::make_unique<Turns>();
    if (unused_.empty()) unused_.emplace_back();

    const auto entry = unused_.begin();
    queued_.splice(queued_.end(), unused_, entry);
    entry->item = std::move(item);
    entry->position = entry;
    turns_->push(*entry, {client, true});
  }
  /// The queue must not be empty.
  [[nodiscard]] Item& front() { return turns_->front().item; }
  /// Removes front(), and ends the turn of its client.
  void pop() {
    Entry& entry = turns_->front();
    turns_->remove(entry);
    turns_->change_client();

    entry.item = Item();
    unused_.splice(unused_.begin(), queued_, entry.position);
  }

 private:
  struct Entry {
    Item item;
    TurnLink<Entry> turn;
    std::list<Entry>::iterator position;
  };
  using Turns = TurnQueue<Entry, &Entry::turn>;

  std::list<Entry> queued_;
  std::list<Entry> unused_;
  std::unique_ptr<Turns> turns_;  // Large, so it is made on first use.
};

/// Limits the time for which an executor serves reads without looking for batches and for other clients.
class TimeSlice {
 public:
  struct Limit {
    Clock* clock = nullptr;  ///< If null, a slice never ends.
    std::int64_t time_ns = 1'000'000;
  };

  explicit TimeSlice(const Limit& limit) : limit_(limit) {}

  /// Call before each read. The first call starts the slice, and returns false.
  [[nodiscard]] bool is_over() {
    if (limit_.clock == nullptr) return false;

    const std::int64_t now_ns = limit_.clock->steady_ns();
    if (end_ns_) return now_ns >= *end_ns_;
    end_ns_ = now_ns + limit_.time_ns;
    return false;
  }

 private:
  const Limit& limit_;
  std::optional<std::int64_t> end_ns_;
};

}  // namespace lockstep
