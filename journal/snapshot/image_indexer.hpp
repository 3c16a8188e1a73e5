// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Derives the keys and wakeups of a snapshot's table of contents from its images, which it sees once, page by page. It
/// ignores references that lead outside an image. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "journal/format/snapshot_format.hpp"

namespace lockstep {

class ImageIndexer {
 public:
  // The places of these parts in an actor's image. runtime/executor/snapshots/stored_actors.cpp compares them with the
  // structs.
  static constexpr std::size_t actor_header_at = 96;
  static constexpr std::size_t key_offset_at = actor_header_at + 4;
  static constexpr std::size_t timer_slots_at = actor_header_at + 48;
  static constexpr std::size_t timer_capacity_at = actor_header_at + 52;
  static constexpr std::size_t awaits_upgrade_at = actor_header_at + 73;
  static constexpr std::size_t stored_key_bytes = 64;
  struct Timer {
    std::uint64_t id;
    std::int64_t deadline_ns;
    std::int64_t period_ns;
    std::byte message[16];
  };

  /// Call for each page of each arena, in file order. `offset` is the place of `page` in the image.
  void add_page(const SnapshotArena& arena, std::uint64_t offset, std::span<const std::byte> page);

  [[nodiscard]] const std::string& keys() const { return keys_; }
  [[nodiscard]] const std::vector<SnapshotWakeup>& wakeups() const { return wakeups_; }

 private:
  void begin_actor(std::uint64_t image_bytes, std::span<const std::byte> first_page);
  void add_key();
  void add_timer();

  std::string keys_;
  std::uint64_t key_count_ = 0;
  std::vector<SnapshotWakeup> wakeups_;

  // The current arena.
  std::uint64_t arena_ = 0;
  std::uint64_t key_at_ = 0;  // 0 if no key is left to read.
  std::uint64_t timer_at_ = 0;
  std::uint64_t timers_left_ = 0;
  std::optional<std::int64_t> earliest_ns_;
  char key_[stored_key_bytes] = {};
  Timer timer_ = {};
};

}  // namespace lockstep
