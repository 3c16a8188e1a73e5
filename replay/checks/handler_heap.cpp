// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/handler_heap.hpp"

#include <sys/mman.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cstring>
#include <new>
#include <utility>

#include "replay/checks/imports.hpp"

namespace lockstep {
namespace {

/// The heap that handlers use under a HandlerHeap. It hands out blocks in ascending or descending address order, from
/// 1 MiB chunks. A chunk is reused once all its blocks are free.
///
/// Hosted objects keep blocks between handlers, so a few blocks can occupy every chunk. While half of the chunks are in
/// use, single blocks are therefore reused too. Any two blocks still have opposite orders in the two kinds of heap.
class OrderedHeap {
 public:
  bool open(const HandlerHeap::Options& options) {
    options_ = options;
    void* const memory =
        mmap(nullptr, total_bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    base_ = static_cast<std::byte*>(memory);
    return memory != MAP_FAILED;
  }

  /// Restarts allocation at the first free chunk, unless the current chunk still has allocated blocks.
  void rewind() {
    if (is_free(chunk_)) select_chunk(0);
  }

  /// Returns null if the block is too large or the heap is full.
  void* allocate(std::size_t bytes) {
    if (bytes > max_block_bytes) return nullptr;
    const std::size_t total = header_bytes + (bytes + 16) / 16 * 16;
    Header*& spare = spares_[bytes / 16];
    void* const place = spare != nullptr ? std::exchange(spare, spare->next_spare) : take_unused(total);
    if (place == nullptr) return nullptr;
    return fill(::new (place) Header{bytes, nullptr} + 1, total - header_bytes);
  }

  /// `is_owner` may be true only on the thread that allocates.
  void release(void* block, bool is_owner) {
    fill(block, size_of(block));
    if (is_owner && is_crowded_) {
      Header* const header = static_cast<Header*>(block) - 1;
      header->next_spare = std::exchange(spares_[header->bytes / 16], header);
      return;
    }
    const std::size_t position = offset_of(block) / chunk_bytes;
    blocks_[options_.descending ? chunks - 1 - position : position].fetch_sub(1, std::memory_order_release);
  }

  void* fill(void* block, std::size_t bytes) const {
    return block != nullptr ? std::memset(block, options_.fill, bytes) : block;
  }
  [[nodiscard]] bool contains(const void* block) const { return offset_of(block) < total_bytes; }
  static std::size_t size_of(const void* block) { return (static_cast<const Header*>(block) - 1)->bytes; }
  [[nodiscard]] bool has_overflowed() const { return has_overflowed_; }

 private:
  struct Header {
    std::size_t bytes;
    Header* next_spare;
  };

  static constexpr std::size_t header_bytes = sizeof(Header);
  static constexpr std::size_t chunk_bytes = 1U << 20U;
  static constexpr std::size_t max_block_bytes = chunk_bytes / 4;
  static constexpr std::size_t chunks = 256;
  static constexpr std::size_t total_bytes = chunks * chunk_bytes;

  [[nodiscard]] std::size_t offset_of(const void* block) const {
    return reinterpret_cast<std::uintptr_t>(block) - reinterpret_cast<std::uintptr_t>(base_);
  }
  /// Returns true if the chunk holds no allocated blocks. The load pairs with the decrement in release().
  [[nodiscard]] bool is_free(std::size_t chunk) const { return blocks_[chunk].load(std::memory_order_acquire) == 0; }

  void* take_unused(std::size_t total) {
    if (used_ + total > chunk_bytes) {
      if (!select_chunk(chunk_)) {
        has_overflowed_ = true;
        return nullptr;
      }
      std::size_t free_chunks = 0;
      for (std::size_t chunk = 0; chunk < chunks; ++chunk) free_chunks += is_free(chunk) ? 1U : 0U;
      is_crowded_ = free_chunks <= chunks / 2;
    }
    const std::size_t offset = chunk_ * chunk_bytes + std::exchange(used_, used_ + total);
    blocks_[chunk_].fetch_add(1, std::memory_order_relaxed);
    return base_ + (options_.descending ? total_bytes - offset - total : offset);
  }

  bool select_chunk(std::size_t first) {
    for (std::size_t i = first; i < first + chunks; ++i) {
      if (!is_free(i % chunks)) continue;
      chunk_ = i % chunks;
      used_ = 0;
      return true;
    }
    return false;
  }

  HandlerHeap::Options options_;
  std::byte* base_ = nullptr;
  std::array<std::atomic<std::uint32_t>, chunks> blocks_{};
  std::size_t chunk_ = 0;
  std::size_t used_ = 0;
  std::array<Header*, max_block_bytes / 16 + 1> spares_{};  // Lists of reusable blocks, by size.
  bool is_crowded_ = false;
  bool has_overflowed_ = false;
};

constinit OrderedHeap ordered_heap;
constinit thread_local bool uses_ordered_heap = false;

void* allocate_ordered(void* original, std::size_t bytes) {
  const auto allocate = reinterpret_cast<void* (*)(std::size_t)>(original);
  if (!uses_ordered_heap) return allocate(bytes);
  void* const block = ordered_heap.allocate(bytes);
  return block != nullptr ? block : ordered_heap.fill(allocate(bytes), bytes);
}

/// Replaces free() or operator delete, whose address is `original`. `extra` forwards the second argument that some
/// forms of operator delete take.
void free_ordered(void* original, void* block, std::size_t extra) {
  if (ordered_heap.contains(block)) return ordered_heap.release(block, uses_ordered_heap);
  reinterpret_cast<void (*)(void*, std::size_t)>(original)(block, extra);
}

void* reallocate_ordered(void* original, void* block, std::size_t bytes) {
  const auto reallocate = reinterpret_cast<void* (*)(void*, std::size_t)>(original);
  if (!ordered_heap.contains(block)) return reallocate(block, bytes);
  void* moved = uses_ordered_heap ? ordered_heap.allocate(bytes) : nullptr;
  if (moved == nullptr) moved = ordered_heap.fill(reallocate(nullptr, bytes), bytes);
  if (moved == nullptr) return nullptr;
  std::memcpy(moved, block, std::min(bytes, OrderedHeap::size_of(block)));
  ordered_heap.release(block, uses_ordered_heap);
  return moved;
}

std::size_t measure_ordered(void* original, void* block) {
  return ordered_heap.contains(block) ? OrderedHeap::size_of(block)
                                      : reinterpret_cast<std::size_t (*)(void*)>(original)(block);
}

}  // namespace

bool HandlerHeap::install(const Options& options) {
  if (!ordered_heap.open(options)) return false;
  // Replace an allocation function only if all functions that free or resize its blocks were replaced. The program's
  // own allocator must never receive a block of this heap. The mangled names are those of operator delete and operator
  // new.
  if (wrap_imports({wrapper<free_ordered>("free"), wrapper<reallocate_ordered>("realloc"),
                    wrapper<measure_ordered>("malloc_usable_size")}))
    wrap_imports({wrapper<allocate_ordered>("malloc")});
  if (wrap_imports({wrapper<free_ordered, 1>("_ZdlPv"), wrapper<free_ordered, 2>("_ZdlPvm"),
                    wrapper<free_ordered, 3>("_ZdaPv"), wrapper<free_ordered, 4>("_ZdaPvm")}))
    wrap_imports({wrapper<allocate_ordered, 1>("_Znwm"), wrapper<allocate_ordered, 2>("_Znam")});
  uses_ordered_heap = true;
  // Check that operator new really is redirected. Calling it through a volatile pointer keeps the compiler from moving
  // the call past the changes to uses_ordered_heap.
  void* (*const volatile allocate)(std::size_t) = ::operator new;
  void* const probe = allocate(1);
  uses_ordered_heap = false;
  const bool is_effective = ordered_heap.contains(probe);
  ::operator delete(probe);
  return is_effective;
}

bool HandlerHeap::has_overflowed() {
  return ordered_heap.has_overflowed();
}

void HandlerHeap::enter(const Actor&, const Handler&, const Delivery& delivery) {
  enter_hosted(delivery.target);
}

void HandlerHeap::enter_hosted(const Address&) {
  ordered_heap.rewind();
  uses_ordered_heap = true;
}

void HandlerHeap::leave() {
  uses_ordered_heap = false;
}

}  // namespace lockstep
