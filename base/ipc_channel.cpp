// SPDX-License-Identifier: Apache-2.0
#include "base/ipc_channel.hpp"

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>

#include <algorithm>
#include <cstring>
#include <new>
#include <utility>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "lockstep/detail/prefetch_line.hpp"

namespace lockstep {
namespace {

constexpr std::size_t ring_offset = 4096;
constexpr std::size_t file_bytes = ring_offset + 2 * IpcChannel::ring_bytes;

/// One byte with room for one descriptor (unix(7), SCM_RIGHTS).
struct DescriptorMessage {
  char byte = 0;
  iovec data{&byte, 1};
  alignas(cmsghdr) char control[CMSG_SPACE(sizeof(int))] = {};
  msghdr header{nullptr, 0, &data, 1, control, sizeof control, 0};
};

Result<std::byte*> map(const Descriptor& file, int flags) {
  void* const memory = ::mmap(nullptr, file_bytes, PROT_READ | PROT_WRITE, MAP_SHARED | flags, file.get(), 0);
  if (memory == MAP_FAILED) return system_failure("mmap", "of the shared rings", errno);
  return static_cast<std::byte*>(memory);
}

}  // namespace

void IpcChannel::Unmap::operator()(std::byte* memory) const {
  ::munmap(memory, file_bytes);
}

IpcChannel::IpcChannel(std::byte* memory, bool is_node) : memory_(memory) {
  auto& header = *reinterpret_cast<IpcHeader*>(memory);
  own_ = is_node ? &header.node : &header.client;
  other_ = is_node ? &header.client : &header.node;
  output_ = memory + ring_offset + (is_node ? ring_bytes : 0);
  input_ = memory + ring_offset + (is_node ? 0 : ring_bytes);
}

Result<IpcChannel> IpcChannel::offer(int socket) {
  const Descriptor file(::memfd_create("lockstep-ipc", MFD_CLOEXEC | MFD_ALLOW_SEALING));
  // Without the seals, a client could truncate the file, and the node would get SIGBUS.
  if (!file.is_open() || ::ftruncate(file.get(), file_bytes) != 0 ||
      ::fcntl(file.get(), F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL) != 0)
    return system_failure("memfd_create", "for the shared rings", errno);
  // The client populates the file, so that its pages count against the client's memory limit.
  std::byte* const memory = LOCKSTEP_TRY(map(file, 0));
  new (memory) IpcHeader;
  IpcChannel channel(memory, true);
  DescriptorMessage message;
  cmsghdr& rights = *reinterpret_cast<cmsghdr*>(message.control);
  rights.cmsg_len = CMSG_LEN(sizeof(int));
  rights.cmsg_level = SOL_SOCKET;
  rights.cmsg_type = SCM_RIGHTS;
  const int descriptor = file.get();
  std::memcpy(CMSG_DATA(CMSG_FIRSTHDR(&message.header)), &descriptor, sizeof descriptor);
  if (::sendmsg(socket, &message.header, MSG_DONTWAIT | MSG_NOSIGNAL) != 1)
    return system_failure("send", "of the shared rings", errno);
  return channel;
}

Result<std::optional<IpcChannel>> IpcChannel::accept(int socket) {
  DescriptorMessage message;
  const ssize_t got = ::recvmsg(socket, &message.header, MSG_CMSG_CLOEXEC);
  if (got < 0 && (errno == EAGAIN || errno == EINTR)) return std::nullopt;
  if (got <= 0) return fail(ErrorCode::io, "the node closed the connection without sending shared memory; see its log");
  int descriptor = -1;
  if (const cmsghdr* const rights = CMSG_FIRSTHDR(&message.header);
      rights != nullptr && rights->cmsg_type == SCM_RIGHTS)
    std::memcpy(&descriptor, CMSG_DATA(rights), sizeof descriptor);
  const Descriptor file(descriptor);
  if (struct stat status{}; ::fstat(file.get(), &status) == 0 && std::cmp_equal(status.st_size, file_bytes)) {
    IpcChannel channel(LOCKSTEP_TRY(map(file, MAP_POPULATE)), false);
    if (const IpcHeader expected; std::memcmp(channel.memory_.get(), &expected, 16) == 0) return channel;
  }
  return fail(ErrorCode::incompatible, "the socket does not belong to a node of this version of lockstep");
}

std::size_t IpcChannel::write(std::span<const std::byte> bytes) {
  // Pairs with the release store in the other end's read().
  if (written_ - other_read_ + bytes.size() > ring_bytes) other_read_ = other_->read.load(std::memory_order_acquire);
  is_corrupt_ = is_corrupt_ || written_ - other_read_ > ring_bytes;
  const std::size_t count = is_corrupt_ ? 0 : std::min(bytes.size(), ring_bytes - (written_ - other_read_));
  if (count == 0) return 0;
  const std::size_t at = written_ % ring_bytes;
  const std::size_t first = std::min(count, ring_bytes - at);
  std::memcpy(output_ + at, bytes.data(), first);
  if (first != count) std::memcpy(output_, bytes.data() + first, count - first);
  own_->written.store(written_ += count, std::memory_order_release);
  events_ |= IpcHeader::wake_on_input;
  return count;
}

std::size_t IpcChannel::read(std::span<std::byte> into) {
  // Lets the cache misses for the count and for the first bytes overlap.
  prefetch_line(input_ + read_ % ring_bytes);
  prefetch_line(input_ + (read_ + 64) % ring_bytes);
  // Pairs with the release store in the other end's write().
  const std::uint64_t available = other_->written.load(std::memory_order_acquire) - read_;
  is_corrupt_ = is_corrupt_ || available > ring_bytes;
  const std::size_t count = is_corrupt_ ? 0 : std::min(into.size(), available);
  if (count == 0) return 0;
  const std::size_t at = read_ % ring_bytes;
  const std::size_t first = std::min(count, ring_bytes - at);
  std::memcpy(into.data(), input_ + at, first);
  if (first != count) std::memcpy(into.data() + first, input_, count - first);
  own_->read.store(read_ += count, std::memory_order_release);
  events_ |= IpcHeader::wake_on_space;
  return count;
}

bool IpcChannel::request_wakeup(std::uint32_t events) {
  if (own_->wake_on.load(std::memory_order_relaxed) == events) return false;
  own_->wake_on.store(events, std::memory_order_relaxed);
  std::atomic_thread_fence(std::memory_order_seq_cst);  // Pairs with the fence in take_wakeup().
  return true;
}

bool IpcChannel::take_wakeup() {
  if (events_ == 0) return false;
  std::atomic_thread_fence(std::memory_order_seq_cst);  // Pairs with the fence in request_wakeup().
  const auto events = std::exchange(events_, 0);
  return (other_->wake_on.load(std::memory_order_relaxed) & events) != 0 &&
         other_->wake_on.exchange(0, std::memory_order_relaxed) != 0;
}

void IpcChannel::wake(int socket) {
  // A full socket already wakes the other end, and a read of the socket reports any other error.
  static_cast<void>(::send(socket, "", 1, MSG_DONTWAIT | MSG_NOSIGNAL));
}

}  // namespace lockstep
