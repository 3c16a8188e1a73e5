// SPDX-License-Identifier: Apache-2.0
// Replaces operator new[], so that a large array is filled with garbage only where a test touches it.
//
// Each executor reserves tens of megabytes, of which a test uses a few pages. Under MALLOC_PERTURB_, malloc would fill
// them all. Here, a large array is a copy-on-write mapping of one filled file. It holds garbage even without that
// variable. The first large array opens the file, which stays open. An array that exceeds the file comes from malloc.
// Thread-safe.
#include <sys/mman.h>
#include <unistd.h>

#include <cstddef>
#include <cstdint>
#include <new>
#include <string>

#include "lockstep/detail/assert.hpp"

namespace {

constexpr std::size_t min_mapped_bytes = std::size_t{4} << 20;
constexpr std::size_t file_bytes = std::size_t{40} << 20;  // The largest buffer is the undo log, with 32 MiB.
constexpr char garbage = 0x5A;  // malloc uses the complement of MALLOC_PERTURB_, which is 165.

/// Precedes each array.
struct alignas(__STDCPP_DEFAULT_NEW_ALIGNMENT__) ArrayHeader {
  std::size_t mapped_bytes = 0;  ///< 0 if the array is on the heap.
};

int create_filled_file() {
  const int file = ::memfd_create("garbage", MFD_CLOEXEC);
  const std::string contents(file_bytes, garbage);
  const ssize_t written = ::write(file, contents.data(), file_bytes);
  LOCKSTEP_ASSERT(written == ssize_t{file_bytes}, "the host must allow a memfd of 40 MiB");
  return file;
}

ArrayHeader* allocate(std::size_t bytes) {
  if (bytes < min_mapped_bytes || bytes > file_bytes) return new (::operator new(bytes)) ArrayHeader;
  static const int file = create_filled_file();
  void* const memory = ::mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE, file, 0);
  if (memory == MAP_FAILED) throw std::bad_alloc();
  return new (memory) ArrayHeader{.mapped_bytes = bytes};
}

}  // namespace

void* operator new[](std::size_t bytes) {
  if (bytes > PTRDIFF_MAX) throw std::bad_alloc();
  return allocate(sizeof(ArrayHeader) + bytes) + 1;
}

void operator delete[](void* array) noexcept {
  if (array == nullptr) return;
  ArrayHeader* const header = static_cast<ArrayHeader*>(array) - 1;
  if (header->mapped_bytes == 0)
    ::operator delete(header);
  else
    ::munmap(header, header->mapped_bytes);
}

void operator delete[](void* array, std::size_t /*bytes*/) noexcept {
  operator delete[](array);
}
