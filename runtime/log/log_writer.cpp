// SPDX-License-Identifier: Apache-2.0
#include "runtime/log/log_writer.hpp"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>

#include "base/error.hpp"
#include "runtime/io/io_caps.hpp"

namespace lockstep {

std::span<std::byte> BlockingLogWriter::buffer() {
  return error_ == 0 ? memory_.span().first(buffer_bytes_) : std::span<std::byte>();
}

void BlockingLogWriter::write(std::size_t bytes) {
  std::span<const std::byte> rest = memory_.span().first(bytes);
  while (!rest.empty() && error_ == 0) {
    const ssize_t count = ::pwrite(fd_, rest.data(), rest.size(), static_cast<off_t>(end_));
    if (count < 0 && errno == EINTR) continue;
    if (count <= 0) {
      error_ = count < 0 ? errno : EIO;  // Treat a zero-byte write as EIO.
      return;
    }
    end_ += static_cast<std::uint64_t>(count);
    rest = rest.subspan(static_cast<std::size_t>(count));
  }
}

Result<std::unique_ptr<UringLogWriter>> UringLogWriter::open(int fd, std::uint64_t offset, const Options& options) {
  std::unique_ptr<UringLogWriter> writer(new UringLogWriter(fd, offset, options));
  const std::uint32_t entries = std::max(64U, options.buffers);
  const int result = options.poller
                         ? writer->ring_.open_polled(entries, 2 * entries, static_cast<unsigned>(options.poller->cpu),
                                                     options.poller->idle_ms)
                         : writer->ring_.open(entries, 2 * entries);
  if (result == -EINVAL && options.poller)
    return fail(
        ErrorCode::usage,
        fmt::format("sqpoll_cpu {}: rejected by the kernel; choose an online CPU in this process's affinity mask",
                    options.poller->cpu));
  if (result != 0) return std::unexpected(io::ring_unavailable(-result));
  return writer;
}

UringLogWriter::UringLogWriter(int fd, std::uint64_t offset, const Options& options)
    : fd_(fd), end_(offset), buffer_bytes_(options.buffer_bytes), slots_(options.buffers) {
  for (Slot& slot : slots_) slot.memory = AlignedBuffer(buffer_bytes_);
}

int UringLogWriter::bind() {
  return -ring_.bind_to_this_thread();
}

std::span<std::byte> UringLogWriter::buffer() {
  while (error_ == 0 && begun_ - ended_ == slots_.size()) wait();
  if (error_ != 0) return {};
  return slots_[begun_ % slots_.size()].memory.span().first(buffer_bytes_);
}

void UringLogWriter::write(std::size_t bytes) {
  if (error_ != 0) return;
  const auto index = static_cast<std::uint32_t>(begun_++ % slots_.size());
  Slot& slot = slots_[index];
  slot.offset = end_;
  slot.bytes = bytes;
  slot.done = 0;
  end_ += bytes;
  submit(index);
  ring_.submit_and_gather();
}

void UringLogWriter::submit(std::uint32_t slot) {
  const Slot& from = slots_[slot];
  ring_.queue({io::TagKind::write, 0, slot}, [&](io_uring_sqe* entry) {
    io_uring_prep_write(entry, fd_, from.memory.data() + from.done, static_cast<unsigned>(from.bytes - from.done),
                        from.offset + from.done);
  });
  ++in_flight_;
}

void UringLogWriter::poll() {
  if (in_flight_ == 0) return;
  ring_.submit_and_gather();
  reap();
}

void UringLogWriter::finish() {
  while (in_flight_ != 0) wait();
}

void UringLogWriter::wait() {
  ring_.submit_and_sleep(-1);
  reap();
}

void UringLogWriter::reap() {
  ring_.reap([this](const io::RingCompletion& completion) { complete(completion.tag.slot, completion.result); });
  while (ended_ != begun_ && slots_[ended_ % slots_.size()].done == slots_[ended_ % slots_.size()].bytes) ++ended_;
}

void UringLogWriter::complete(std::uint32_t slot, std::int32_t result) {
  --in_flight_;
  if (result > 0) slots_[slot].done += static_cast<std::size_t>(result);
  const bool again = result > 0 || result == -EINTR || result == -EAGAIN;
  if (!again && error_ == 0) error_ = result == 0 ? EIO : -result;  // Treat a zero-byte write as EIO.
  if (error_ == 0 && slots_[slot].done < slots_[slot].bytes) submit(slot);
}

std::uint64_t UringLogWriter::written_end() const {
  if (ended_ == begun_) return end_;
  const Slot& oldest = slots_[ended_ % slots_.size()];
  return oldest.offset + oldest.done;
}

Result<void> check_polling_cpu(int cpu, std::span<const int> allowed, std::size_t busy_threads) {
  if (!std::ranges::contains(allowed, cpu))
    return fail(ErrorCode::usage,
                fmt::format("sqpoll_cpu {}: this process may not use that CPU; choose one in its affinity mask", cpu));
  if (allowed.size() > busy_threads) return {};
  return fail(
      ErrorCode::usage,
      fmt::format("sqpoll_cpu {}: the polling thread needs a dedicated CPU, but other threads need {} of the {} "
                  "available CPUs; unset sqpoll_cpu, or use fewer threads",
                  cpu, busy_threads, allowed.size()));
}

}  // namespace lockstep
