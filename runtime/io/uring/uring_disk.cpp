// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/uring/uring_disk.hpp"

#include <utility>

#include "lockstep/detail/assert.hpp"

namespace lockstep::io {

UringDisk::UringDisk(IoUring& ring, const std::function<void()>& notify)
    : ring_(ring), background_("lockstep-disk", background_disk_threads, notify) {}

int UringDisk::register_buffer(std::span<std::byte> memory) {
  const iovec buffer{memory.data(), memory.size()};
  const int result = io_uring_register_buffers(ring_.native(), &buffer, 1);
  if (result == 0) registered_ = memory;
  return -result;
}

void UringDisk::submit_write(FileId file, std::uint64_t offset, std::span<const iovec> pieces, std::uint64_t token,
                             WriteMode mode) {
  const std::uint32_t slot = operations_.begin(file, pieces, token);
  const std::span<const iovec> list = operations_.pieces(slot);
  ring_.queue({TagKind::write, operations_.generation(slot), slot}, [&](io_uring_sqe* entry) {
    const std::size_t at =
        reinterpret_cast<std::uintptr_t>(list[0].iov_base) - reinterpret_cast<std::uintptr_t>(registered_.data());
    if (list.size() == 1 && at < registered_.size()) {
      io_uring_prep_write_fixed(entry, static_cast<int>(file), list[0].iov_base, static_cast<unsigned>(list[0].iov_len),
                                offset, 0);
      entry->rw_flags = write_flags_of(mode);
      return;
    }
    io_uring_prep_writev2(entry, static_cast<int>(file), list.data(), static_cast<unsigned>(list.size()), offset,
                          write_flags_of(mode));
  });
}

void UringDisk::submit_sync(FileId file, std::uint64_t token) {
  const std::uint32_t slot = operations_.begin(file, {}, token);
  ring_.queue({TagKind::sync, operations_.generation(slot), slot},
              [&](io_uring_sqe* entry) { io_uring_prep_fsync(entry, static_cast<int>(file), IORING_FSYNC_DATASYNC); });
}

void UringDisk::submit_background(std::function<Result<void>(Disk&)> work, std::uint64_t token) {
  background_.submit([task = std::move(work)] { return run_background(task); }, token);
}

void UringDisk::on_completion(const RingCompletion& completion) {
  const Tag tag = completion.tag;
  LOCKSTEP_ASSERT(tag.matches(operations_.generation(tag.slot)), "a disk operation must complete only once");
  gathered_.push_back(operations_.end(tag.slot, completion.result));
}

std::size_t UringDisk::gather() {
  background_.collect(gathered_);
  return gathered_.size();
}

std::span<const DiskCompletion> UringDisk::poll() {
  gather();
  delivered_.clear();
  std::swap(delivered_, gathered_);
  return delivered_;
}

}  // namespace lockstep::io
