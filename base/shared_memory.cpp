// SPDX-License-Identifier: Apache-2.0
#include "base/shared_memory.hpp"

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/stat.h>

#include <cerrno>

#include "base/error.hpp"

namespace lockstep {

Result<std::unique_ptr<SharedMemory>> SharedMemory::map(int descriptor, std::string_view name) {
  Descriptor file(::fcntl(descriptor, F_DUPFD_CLOEXEC, 0));
  struct stat status{};
  if (!file.is_open() || ::fstat(file.get(), &status) != 0) return system_failure("open", name, errno);
  const auto size = static_cast<std::size_t>(status.st_size);
  void* const data = ::mmap(nullptr, size, PROT_READ | PROT_WRITE, MAP_SHARED, file.get(), 0);
  if (data == MAP_FAILED) return system_failure("map", name, errno);
  return std::unique_ptr<SharedMemory>(new SharedMemory(std::move(file), {static_cast<std::byte*>(data), size}));
}

SharedMemory::~SharedMemory() {
  ::munmap(bytes_.data(), bytes_.size());
}

std::size_t SharedMemory::host_page_bytes() {
  return static_cast<std::size_t>(::getpagesize());
}

}  // namespace lockstep
