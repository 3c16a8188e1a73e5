// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StandaloneArena lets tests use lockstep containers without an executor. It owns an arena's memory, its hash
/// and its undo log. A step begins at construction and after each commit() or undo(). Containers on this thread
/// allocate from the newest live instance. The arena never moves. Not thread-safe.

#include <cstdlib>
#include <cstring>
#include <memory>
#include <new>
#include <span>
#include <vector>

#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {

class StandaloneArena final : private ArenaOwner {
 public:
  static constexpr std::uint64_t default_capacity_bytes = std::uint64_t{1} << 20;
  static constexpr std::size_t default_budget_bytes = std::size_t{1} << 22;

  explicit StandaloneArena(std::uint64_t capacity_bytes = default_capacity_bytes,
                           std::size_t write_budget_bytes = default_budget_bytes)
      : StandaloneArena({}, capacity_bytes, write_budget_bytes) {}

  /// Creates an arena from a copy of another arena's contents.
  StandaloneArena(std::span<const std::byte> image, std::uint64_t capacity_bytes,
                  std::size_t write_budget_bytes = default_budget_bytes)
      : memory_(zeroed_pages(capacity_bytes, image)),
        pages_(capacity_bytes / page_bytes),
        arena_(write_budget_bytes),
        before_(Arena::set_current(&arena_)) {
    detail::clear_trap();
    PageHash::set_weights(pages_);
    if (image.empty()) Arena::format(memory_.get(), capacity_bytes);
    arena_.attach(*this, {{memory_.get(), capacity_bytes}, &sum_, pages_.data()});
    begin_step();
  }
  ~StandaloneArena() { Arena::set_current(before_); }
  StandaloneArena(const StandaloneArena&) = delete;
  StandaloneArena& operator=(const StandaloneArena&) = delete;

  [[nodiscard]] Arena& arena() { return arena_; }
  void commit() {
    arena_.clear_noted_padding();
    arena_.commit();
    begin_step();
  }
  void undo() {
    arena_.undo();
    begin_step();
    detail::clear_trap();
  }
  /// Makes containers on this thread use this arena, even if another StandaloneArena was created later.
  void use() { Arena::set_current(&arena_); }

  [[nodiscard]] std::vector<std::byte> copy_image() const { return {arena_.image().begin(), arena_.image().end()}; }
  [[nodiscard]] bool has_image(std::span<const std::byte> expected) const {
    const std::span<const std::byte> image = arena_.image();
    return image.size() == expected.size() && std::memcmp(image.data(), expected.data(), image.size()) == 0;
  }
  /// Returns true if all memory after the used part of the arena is zero.
  [[nodiscard]] bool is_zero_beyond_image() const {
    const std::span rest(memory_.get() + arena_.image().size(), memory_.get() + arena_.capacity_bytes());
    return rest.empty() || (rest[0] == std::byte{0} && std::memcmp(&rest[0], &rest[0] + 1, rest.size() - 1) == 0);
  }

  /// Returns the total that the commits have added to the hash of the bytes after the ArenaHeader.
  [[nodiscard]] HashSum committed_sum() const { return sum_; }

 private:
  void begin_step() { static_cast<void>(arena_.begin_step(0)); }
  ArenaMemory grow(std::uint32_t, std::uint64_t) override {
    LOCKSTEP_ASSERT(false, "a standalone arena must be fully preallocated");
    return {};
  }

  struct FreePages {
    void operator()(std::byte* pages) const { ::operator delete[](pages, std::align_val_t{page_bytes}); }
  };
  using Pages = std::unique_ptr<std::byte[], FreePages>;

  static Pages zeroed_pages(std::uint64_t bytes, std::span<const std::byte> image) {
    Pages pages(new (std::align_val_t{page_bytes}) std::byte[bytes]{});
    if (!image.empty()) std::memcpy(pages.get(), image.data(), image.size());
    return pages;
  }

  Pages memory_;
  HashSum sum_ = 0;
  std::vector<PageHash> pages_;
  Arena arena_;
  Arena* before_;
};

}  // namespace lockstep
