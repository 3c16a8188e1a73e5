// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StandaloneArena lets tests use lockstep containers without an executor. It owns an arena's memory, its dirty bits
/// and its undo log. Containers on this thread allocate from the newest live instance. The arena never moves. Not
/// thread-safe.

#include <cstdlib>
#include <cstring>
#include <memory>
#include <new>
#include <span>
#include <string_view>
#include <vector>

#include "lockstep/detail/arena.hpp"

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
        log_(write_budget_bytes / sizeof(Unit)),
        page_marks_(capacity_bytes / page_bytes),
        barrier_(std::as_writable_bytes(std::span(log_))),
        arena_(barrier_, *this),
        before_(Arena::set_current(&arena_)) {
    detail::clear_trap();
    if (image.empty()) Arena::format(memory_.get(), capacity_bytes);
    arena_.attach({{memory_.get(), capacity_bytes}, page_marks_.data()});
  }
  ~StandaloneArena() { Arena::set_current(before_); }
  StandaloneArena(const StandaloneArena&) = delete;
  StandaloneArena& operator=(const StandaloneArena&) = delete;

  [[nodiscard]] Arena& arena() { return arena_; }
  [[nodiscard]] WriteBarrier& barrier() { return barrier_; }
  void commit() { barrier_.commit(); }
  void undo() {
    barrier_.undo();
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

  /// Returns true if the 64-byte line that holds byte `offset` is dirty.
  [[nodiscard]] bool is_marked(std::uint64_t offset) const {
    return (page_marks_[offset / page_bytes].dirty_lines & line_mask(offset, 1)) != 0;
  }
  void clear_marks() { page_marks_.assign(page_marks_.size(), {}); }

 private:
  void mark_dirty(std::uint32_t, std::uint64_t page, std::uint64_t lines) override {
    page_marks_[page].dirty_lines |= lines;
  }
  ArenaMemory grow(std::uint32_t, std::uint64_t) override { std::abort(); }  // Unreachable: fully preallocated.

  struct alignas(16) Unit {
    std::byte bytes[16];
  };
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
  std::vector<Unit> log_;
  std::vector<PageState> page_marks_;
  WriteBarrier barrier_;
  Arena arena_;
  Arena* before_;
};

}  // namespace lockstep
