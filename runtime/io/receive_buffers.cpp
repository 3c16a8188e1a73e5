// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/receive_buffers.hpp"

#include <sys/mman.h>

#include <cerrno>

#include <fmt/format.h>
#include <cstring>

#include "base/aligned_buffer.hpp"
#include "base/error.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::io {
namespace {

constexpr std::size_t huge_page_bytes = std::size_t{2} << 20;

}  // namespace

ReceiveBuffers::~ReceiveBuffers() {
  if (memory_ != nullptr) ::munmap(memory_, mapped_bytes_);
}

Result<void> ReceiveBuffers::map(std::uint32_t count, std::uint32_t bytes) {
  LOCKSTEP_ASSERT(memory_ == nullptr, "receive buffers must be mapped only once");
  count_ = count;
  bytes_ = bytes;
  links_.resize(count);
  mapped_bytes_ = round_up(std::size_t{count} * bytes, huge_page_bytes);
  constexpr int access = PROT_READ | PROT_WRITE;
  constexpr int kind = MAP_PRIVATE | MAP_ANONYMOUS;
  void* memory = ::mmap(nullptr, mapped_bytes_, access, kind | MAP_HUGETLB, -1, 0);
  if (memory == MAP_FAILED) {
    memory = ::mmap(nullptr, mapped_bytes_, access, kind, -1, 0);
    if (memory == MAP_FAILED)
      return system_failure("map", fmt::format("{} bytes of receive buffers", mapped_bytes_), errno);
    ::madvise(memory, mapped_bytes_, MADV_HUGEPAGE);
  }
  memory_ = static_cast<std::byte*>(memory);
  // All buffers are used in turn, and the first write to a huge page can stall a poll for milliseconds.
  std::memset(memory_, 0, std::size_t{count} * bytes);
  return {};
}

void ReceiveBuffers::hold(HeldBuffers& chain, std::span<const std::byte> data) {
  const std::uint32_t index = index_of(data);
  links_[index] = {static_cast<std::uint32_t>(data.size()), HeldBuffers::none};
  if (chain.empty()) {
    chain.first = index;
  } else {
    links_[chain.last].next = index;
  }
  chain.last = index;
  ++held_;
}

std::span<const std::byte> ReceiveBuffers::pop_held(HeldBuffers& chain) {
  const std::uint32_t index = chain.first;
  --held_;
  chain.first = links_[index].next;
  if (chain.empty()) chain.last = HeldBuffers::none;
  return buffer(index).first(links_[index].length);
}

}  // namespace lockstep::io
