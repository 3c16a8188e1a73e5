// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Output backend of a RecordLog. The caller fills buffer() and appends it to the file with write(). After a short
/// write, the writer writes the remaining bytes. The first error is permanent and stops all further writes.
///
/// Only the thread that called bind() may use the writer. The caller opens, syncs and closes the file.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "base/aligned_buffer.hpp"
#include "base/error.hpp"
#include "runtime/io/uring/io_uring.hpp"

namespace lockstep {

class LogWriter {
 public:
  virtual ~LogWriter() = default;

  /// Binds the writer to the calling thread. Must be called first. Returns 0 or an errno.
  [[nodiscard]] virtual int bind() { return 0; }

  /// Returns the buffer for the next write(), or an empty span after an error. Blocks while all buffers are in flight.
  [[nodiscard]] virtual std::span<std::byte> buffer() = 0;
  /// Starts writing the first `bytes` bytes of buffer(). Requires bytes > 0.
  virtual void write(std::size_t bytes) = 0;
  /// Processes completed writes without blocking.
  virtual void poll() {}
  /// Waits for all in-flight writes, even after an error.
  virtual void finish() {}

  /// Returns the file offset up to which all data has been written.
  [[nodiscard]] virtual std::uint64_t written_end() const = 0;
  /// Returns the errno of the first failed write, or 0.
  [[nodiscard]] virtual int error() const = 0;
};

/// LogWriter that uses pwrite(2) and a single buffer.
class BlockingLogWriter final : public LogWriter {
 public:
  /// Writes to `fd` starting at `offset`. `fd` must outlive the writer.
  BlockingLogWriter(int fd, std::uint64_t offset, std::size_t buffer_bytes)
      : fd_(fd), end_(offset), memory_(buffer_bytes), buffer_bytes_(buffer_bytes) {}

  std::span<std::byte> buffer() override;
  void write(std::size_t bytes) override;
  std::uint64_t written_end() const override { return end_; }
  int error() const override { return error_; }

 private:
  int fd_;
  std::uint64_t end_;
  AlignedBuffer memory_;
  std::size_t buffer_bytes_;
  int error_ = 0;
};

/// LogWriter that keeps several io_uring writes in flight. Each has its own file offset, so they may complete in any
/// order. A write costs one system call, or none with SQPOLL.
class UringLogWriter final : public LogWriter {
 public:
  struct Poller {
    int cpu = 0;
    std::uint32_t idle_ms = 1;  ///< Idle time before the kernel polling thread sleeps; at least 1.
  };
  struct Options {
    std::size_t buffer_bytes = 64 << 10;
    std::uint32_t buffers = 8;
    std::optional<Poller> poller = {};
  };

  /// Creates a writer that starts at `offset`. `fd` must outlive it. Any thread may call this. Fails if io_uring is
  /// unavailable.
  [[nodiscard]] static Result<std::unique_ptr<UringLogWriter>> open(int fd, std::uint64_t offset,
                                                                    const Options& options);
  /// Must run on the thread that called bind(), or after that thread has exited.
  ~UringLogWriter() override { ring_.close(); }
  UringLogWriter(const UringLogWriter&) = delete;
  UringLogWriter& operator=(const UringLogWriter&) = delete;

  int bind() override;
  std::span<std::byte> buffer() override;
  void write(std::size_t bytes) override;
  void poll() override;
  void finish() override;
  std::uint64_t written_end() const override;
  int error() const override { return error_; }

 private:
  /// A write buffer and its file offset.
  struct Slot {
    AlignedBuffer memory;
    std::uint64_t offset = 0;
    std::size_t bytes = 0;
    std::size_t done = 0;  ///< Bytes written so far.
  };

  UringLogWriter(int fd, std::uint64_t offset, const Options& options);

  void submit(std::uint32_t slot);
  void wait();
  void reap();
  void complete(std::uint32_t slot, std::int32_t result);

  int fd_;
  std::uint64_t end_;  ///< File offset of the next write.
  std::size_t buffer_bytes_;
  std::vector<Slot> slots_;
  // Writes are numbered from 0. begun_ is the next write to start, and ended_ is the oldest unfinished one.
  std::uint64_t begun_ = 0;
  std::uint64_t ended_ = 0;
  std::uint32_t in_flight_ = 0;
  int error_ = 0;
  io::IoUring ring_;
};

/// Checks that io_uring's polling thread can have `cpu` to itself, because sharing a CPU causes stalls of about 4 ms.
/// `allowed` lists the usable CPUs. It must contain `cpu`, and have more entries than `busy_threads`.
[[nodiscard]] Result<void> check_polling_cpu(int cpu, std::span<const int> allowed, std::size_t busy_threads);

}  // namespace lockstep
