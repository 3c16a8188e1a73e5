// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Fixed-capacity store of copy-on-write pages, keyed by page address. It never evicts and never allocates after
/// construction. Only used slots consume physical memory. The index uses open addressing, a load factor of at most 1/2
/// and backward-shift deletion (Knuth 6.4 R). Single-threaded.

#include <cstddef>
#include <cstdint>
#include <vector>

#include "runtime/memory/region.hpp"

namespace lockstep {

class PageQuota {
 public:
  /// Reserves `bytes` / 4096 pages, at least one. Aborts if address space is exhausted.
  explicit PageQuota(std::uint64_t bytes);

  /// Saves a copy of `page`, which must not already have one. Returns false if the store is full.
  [[nodiscard]] bool keep(const std::byte* page);
  /// Returns the copy of `page`, or null.
  [[nodiscard]] const std::byte* find(const std::byte* page) const;
  /// Frees the copy of `page`, if any.
  void release(const std::byte* page);
  void clear();

  [[nodiscard]] std::size_t held() const { return held_; }
  [[nodiscard]] std::size_t capacity() const { return capacity_; }

 private:
  struct Entry {
    const std::byte* page = nullptr;  ///< Address of the original page, or null if the slot is free.
    std::uint32_t copy = 0;
  };

  [[nodiscard]] std::size_t home_of(const std::byte* page) const;
  [[nodiscard]] std::size_t slot_of(const std::byte* page) const;
  [[nodiscard]] std::byte* copy_at(std::uint32_t copy) const;

  std::size_t capacity_;
  Region memory_;
  std::vector<Entry> entries_;  // Hash table from page address to copy; the size is a power of two.
  std::vector<std::uint32_t> free_;
  std::size_t held_ = 0;
};

}  // namespace lockstep
