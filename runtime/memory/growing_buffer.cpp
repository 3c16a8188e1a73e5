// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/growing_buffer.hpp"

#include <malloc.h>
#include <sys/mman.h>

#include <algorithm>
#include <atomic>
#include <bit>
#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <memory>
#include <vector>

#include "base/abort_process.hpp"
#include "base/aligned_buffer.hpp"
#include "base/log.hpp"
#include "base/shared_memory.hpp"
#include "lockstep/detail/prefetch_line.hpp"
#include "runtime/memory/temporary_data_limit.hpp"

namespace lockstep {

namespace {

/// Heap bytes that this thread has freed and not reused. When there are enough, they are returned to the kernel.
constinit thread_local std::size_t idle_heap_bytes = 0;

/// The number of buffers allocated with mmap() rather than on the heap. Relaxed: it publishes no other data.
constinit std::atomic<std::size_t> mapped_buffers = 0;

constexpr std::size_t huge_buffer_alignment = GrowingBuffer::huge_page_bytes;

/// Returns true if a buffer should have its own mapping. A mapping grows without copying or clearing memory, but their
/// number must be limited: vm.max_map_count is 65,530 by default.
bool should_map(std::size_t size) {
  return size >= GrowingBuffer::mapped_bytes ||
         (size >= 128U << 10U && mapped_buffers.load(std::memory_order_relaxed) < 8192);
}

std::byte* require_memory(void* memory, std::size_t size) {
  if (memory != nullptr && memory != MAP_FAILED) return static_cast<std::byte*>(memory);
  log(LogLevel::error, "memory",
      "cannot allocate {} bytes for actor state; give the node more memory or raise `ulimit -v`", size);
  abort_process();
}

void free_to_heap(std::span<std::byte> bytes) {
  constexpr std::size_t trim_bytes = std::size_t{64} << 20;
  std::free(bytes.data());
  idle_heap_bytes += bytes.size();
  if (idle_heap_bytes < trim_bytes) return;
  idle_heap_bytes = 0;
  ::malloc_trim(0);  // free() alone releases memory to the kernel only from the end of the heap.
}

/// Extends the heap ahead of demand. glibc would otherwise call mprotect(2) for each new page of a thread's heap.
void extend_heap() {
  // Allocate twice: glibc may use mmap for the first block, but freeing it raises M_MMAP_THRESHOLD (see mallopt(3)), so
  // the second block comes from the heap.
  for (int attempt = 0; attempt < 2; ++attempt) {
    void* volatile block = std::malloc(GrowingBuffer::mapped_bytes);
    std::free(block);
  }
  // Count only a quarter of the new heap space as available, because other allocations also use it.
  idle_heap_bytes += GrowingBuffer::mapped_bytes / 4;
}

std::byte* grow_on_heap(std::span<std::byte> old, std::size_t size) {
  if (idle_heap_bytes == 0) extend_heap();
  std::byte* const memory = require_memory(std::realloc(old.data(), size), size);
  std::memset(memory + old.size(), 0, size - old.size());
  idle_heap_bytes -= std::min(idle_heap_bytes, size - old.size());
  return memory;
}

std::byte* map_zeros(std::size_t size) {
  std::byte* const memory = require_memory(
      ::mmap(nullptr, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0), size);
  ::madvise(memory, size, MADV_NOHUGEPAGE);  // A huge page would use 2 MiB for one written byte.
  return memory;
}

/// Like map_zeros(), at an address that is congruent to `like` modulo the size of a huge page. A huge page of a file
/// can be mapped only at such an address for its offset.
std::byte* map_zeros_like(std::size_t size, std::uintptr_t like) {
  std::byte* const space = map_zeros(size + huge_buffer_alignment);
  const std::size_t before = (like - reinterpret_cast<std::uintptr_t>(space)) % huge_buffer_alignment;
  if (before != 0) ::munmap(space, before);
  ::munmap(space + round_up(before + size, SharedMemory::host_page_bytes()), huge_buffer_alignment - before);
  return space + before;
}

/// Grows a buffer whose first `shared` bytes come from a SharedMemory. The shared and private parts are moved
/// separately, because mremap(2) handles only one mapping at a time.
std::byte* grow_after_shared_pages(std::span<std::byte> old, std::size_t shared, std::size_t size) {
  constexpr int flags = MREMAP_MAYMOVE | MREMAP_FIXED;
  std::byte* const memory = map_zeros_like(size, reinterpret_cast<std::uintptr_t>(old.data()));
  require_memory(::mremap(old.data(), shared, shared, flags, memory), size);
  if (old.size() > shared)
    require_memory(::mremap(old.data() + shared, old.size() - shared, size - shared, flags, memory + shared), size);
  if (size >= GrowingBuffer::min_huge_bytes) ::madvise(memory + shared, size - shared, MADV_HUGEPAGE);
  return memory;
}

std::byte* grow_mapping(std::span<std::byte> old, std::size_t size) {
  return require_memory(::mremap(old.data(), old.size(), size, MREMAP_MAYMOVE), size);
}

/// Grows a mapping and moves it to a 2 MiB boundary. If the old address is also aligned, the kernel moves each 2 MiB by
/// updating a single page table entry.
std::byte* grow_aligned(std::span<std::byte> old, std::size_t size) {
  // Reserve the destination, plus slack for alignment, plus the size of the growth. The last part only tests `ulimit
  // -v`: mremap(2) will need that much on top of the destination. It is better to fail here, where there is a fallback.
  const std::size_t spare = huge_buffer_alignment + size - old.size();
  void* const space = ::mmap(nullptr, size + spare, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  // Grow without alignment if `ulimit -v` leaves no room for the old and new ranges together.
  if (space == MAP_FAILED) return grow_mapping(old, size);
  const std::size_t before = -reinterpret_cast<std::uintptr_t>(space) % huge_buffer_alignment;
  std::byte* const memory = static_cast<std::byte*>(space) + before;
  if (before != 0) ::munmap(space, before);
  ::munmap(memory + size, spare - before);
  require_memory(::mremap(old.data(), old.size(), size, MREMAP_MAYMOVE | MREMAP_FIXED, memory), size);
  ::madvise(memory, size, MADV_HUGEPAGE);
  return memory;
}

std::byte* move_to_mapping(std::span<std::byte> old, std::size_t size) {
  std::byte* const memory = map_zeros(size);
  std::ranges::copy(old, memory);
  free_to_heap(old);
  return memory;
}

}  // namespace

void populate_for_writing(std::span<std::byte> bytes) {
  constexpr int populate_advice = 23;  // MADV_POPULATE_WRITE, which glibc defines from 2.35 on.
  if (bytes.empty()) return;
  const std::size_t before = reinterpret_cast<std::uintptr_t>(bytes.data()) % SharedMemory::host_page_bytes();
  ::madvise(bytes.data() - before, before + bytes.size(), populate_advice);
}

/// Counts the users of a mapping of shared memory. This struct is in the page before that mapping, where a buffer can
/// find it without a pointer. Each decrement is acquire-release, and pairs with the later ones of the same count.
struct SharedBuffers::Mapping {
  static constexpr std::size_t run_pages = 64;  ///< They are freed together, to save system calls.

  std::span<std::byte> bytes;
  std::size_t page_size;
  std::vector<bool> is_owned = std::vector<bool>(page_of(bytes.size()));  ///< The pages that a mapped buffer frees.
  std::vector<std::uint32_t> run_users = std::vector<std::uint32_t>(run_of(bytes.size()) + 1);
  std::size_t users = 1;  ///< The borrowed buffers and the SharedBuffers.

  [[nodiscard]] std::size_t page_of(std::size_t offset) const { return offset >> std::countr_zero(page_size); }
  [[nodiscard]] std::size_t run_of(std::size_t offset) const { return page_of(offset) / run_pages; }

  void free_runs(std::size_t first_run, std::size_t end_run) const {
    const std::size_t end = std::min(end_run * run_pages, is_owned.size());
    for (std::size_t first = first_run * run_pages, page = first; page <= end; ++page) {
      if (page < end && !is_owned[page]) continue;
      // A failure only wastes memory.
      if (first < page) ::madvise(&bytes[first * page_size], (page - first) * page_size, MADV_REMOVE);
      first = page + 1;
    }
  }

  static void give_back(std::span<std::byte> borrowed, std::size_t first_page) {
    const std::size_t host_page = SharedMemory::host_page_bytes();
    const std::size_t offset = first_page * host_page + reinterpret_cast<std::uintptr_t>(borrowed.data()) % host_page;
    Mapping& mapping = *reinterpret_cast<Mapping*>(borrowed.data() - offset - host_page);
    for (std::size_t run = mapping.run_of(offset); run <= mapping.run_of(offset + borrowed.size() - 1); ++run) {
      const std::uint32_t users_before =
          std::atomic_ref(mapping.run_users[run]).fetch_sub(1, std::memory_order_acq_rel);
      if (users_before == 1) mapping.free_runs(run, run + 1);
    }
    mapping.leave();
  }

  void leave() {
    const std::size_t users_before = std::atomic_ref(users).fetch_sub(1, std::memory_order_acq_rel);
    if (users_before != 1) return;
    const std::span whole(bytes.data() - page_size, page_size + bytes.size());
    std::destroy_at(this);
    ::munmap(whole.data(), whole.size());
  }
};

SharedBuffers::SharedBuffers(const SharedMemory& memory, std::size_t total_bytes) : memory_(memory) {
  // A mapped buffer needs up to two mappings, and vm.max_map_count is 65,530 by default.
  constexpr std::size_t max_mapped_buffers = 16'384;
  min_mapped_bytes_ =
      std::clamp(total_bytes / max_mapped_buffers, SharedMemory::min_mapped_bytes, GrowingBuffer::mapped_bytes);
  const std::size_t page_size = SharedMemory::host_page_bytes();
  const std::size_t size = round_up(memory.bytes().size(), page_size);
  // Only the first page counts towards `ulimit -d`.
  std::byte* const space =
      require_memory(::mmap(nullptr, page_size + size, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), size);
  constexpr int access = PROT_READ | PROT_WRITE;
  require_memory(::mmap(space, page_size, access, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0), page_size);
  require_memory(::mmap(space + page_size, size, access, MAP_SHARED | MAP_FIXED, memory.descriptor(), 0), size);
  mapping_ = ::new (space) Mapping{{space + page_size, size}, page_size};
}

SharedBuffers::~SharedBuffers() {
  const std::size_t runs = mapping_->run_users.size();
  for (std::size_t first = 0, run = 0; run <= runs; ++run) {
    if (run < runs && mapping_->run_users[run] == 0) continue;
    mapping_->free_runs(first, run);
    first = run + 1;
  }
  mapping_->leave();
}

GrowingBuffer SharedBuffers::take(std::size_t offset, std::size_t size) {
  const std::size_t padded_size = GrowingBuffer::rounded_size(size);
  const std::span<std::byte> rest = mapping_->bytes.subspan(offset);
  const auto is_zero = [](std::byte each) { return each == std::byte{0}; };
  GrowingBuffer buffer;
  // Version 0.4.0 leaves no padding between small arenas.
  if (padded_size > rest.size() || !std::ranges::all_of(rest.subspan(size, padded_size - size), is_zero)) {
    buffer.reserve(size);
    std::ranges::copy(rest.first(size), buffer.data());
    return buffer;
  }
  const std::size_t last = offset + padded_size - 1;
  if (size >= min_mapped_bytes_) {
    for (std::size_t page = mapping_->page_of(offset); page <= mapping_->page_of(last); ++page)
      mapping_->is_owned[page] = true;
    return {memory_, offset, size};
  }
  for (std::size_t run = mapping_->run_of(offset); run <= mapping_->run_of(last); ++run) mapping_->run_users[run] += 1;
  mapping_->users += 1;
  buffer.bytes_ = rest.first(padded_size);
  buffer.shared_pages_ = static_cast<std::uint32_t>(mapping_->page_of(offset));
  buffer.kind_ = GrowingBuffer::Kind::borrowed;
  return buffer;
}

void SharedBuffers::prefetch(std::size_t offset, std::size_t size) const {
  for (std::size_t at = 0; at < std::min<std::size_t>(size, 1024); at += 64)
    prefetch_line(&mapping_->bytes[offset + at]);
}

GrowingBuffer::GrowingBuffer(const SharedMemory& memory, std::size_t offset, std::size_t size)
    : shared_pages_(static_cast<std::uint32_t>((size - 1) / SharedMemory::host_page_bytes() + 1)), kind_(Kind::mapped) {
  std::byte* const place = shared_bytes() >= min_huge_bytes ? map_zeros_like(shared_bytes(), offset) : nullptr;
  const int flags = MAP_SHARED | MAP_POPULATE | (place != nullptr ? MAP_FIXED : 0);
  void* const pages =
      ::mmap(place, shared_bytes(), PROT_READ | PROT_WRITE, flags, memory.descriptor(), static_cast<off_t>(offset));
  bytes_ = {require_memory(pages, size), shared_bytes()};
  mapped_buffers.fetch_add(1, std::memory_order_relaxed);
}

GrowingBuffer::~GrowingBuffer() {
  if (is_borrowed()) {
    SharedBuffers::Mapping::give_back(bytes_, shared_pages_);
  } else if (kind_ == Kind::mapped) {
    if (shared_pages_ != 0) ::madvise(data(), shared_bytes(), MADV_REMOVE);
    ::munmap(data(), bytes_.size());
    mapped_buffers.fetch_sub(1, std::memory_order_relaxed);
  } else if (!bytes_.empty()) {
    free_to_heap(bytes_);
  }
}

std::size_t GrowingBuffer::shared_bytes() const {
  return shared_pages_ * SharedMemory::host_page_bytes();
}

std::size_t GrowingBuffer::collapsible_pages() const {
  if (kind_ != Kind::mapped || shared_bytes() < min_huge_bytes) return 0;
  return (shared_bytes() - -reinterpret_cast<std::uintptr_t>(data()) % huge_page_bytes) / huge_page_bytes;
}

int GrowingBuffer::collapse(std::size_t page) const {
  constexpr int collapse_advice = 25;  // MADV_COLLAPSE of Linux 6.1, which glibc 2.36 does not define.
  std::byte* const first = data() + -reinterpret_cast<std::uintptr_t>(data()) % huge_page_bytes;
  return ::madvise(first + page * huge_page_bytes, huge_page_bytes, collapse_advice) == 0 ? 0 : errno;
}

[[gnu::noinline]] void GrowingBuffer::move_to_own_memory(std::size_t size) {
  GrowingBuffer own(size);
  std::ranges::copy(bytes_, own.data());
  *this = std::move(own);
}

void GrowingBuffer::grow(std::size_t size) {
  size = std::max(size, bytes_.size() + bytes_.size() / 8);
  if (is_borrowed()) return move_to_own_memory(size);
  const bool is_huge = size >= min_huge_bytes;
  size = is_huge ? round_up(size, huge_buffer_alignment) : rounded_size(size);
  if (kind_ == Kind::heap && !should_map(size)) {
    bytes_ = {grow_on_heap(bytes_, size), size};
    return;
  }
  TemporaryDataLimit::exempt(size - bytes_.size(), [&] {
    if (kind_ == Kind::heap) {
      bytes_ = {move_to_mapping(bytes_, size), size};
      kind_ = Kind::mapped;
      mapped_buffers.fetch_add(1, std::memory_order_relaxed);
    }
    if (shared_pages_ != 0) {
      bytes_ = {grow_after_shared_pages(bytes_, shared_bytes(), size), size};
    } else {
      bytes_ = {is_huge ? grow_aligned(bytes_, size) : grow_mapping(bytes_, size), size};
    }
  });
}

}  // namespace lockstep
