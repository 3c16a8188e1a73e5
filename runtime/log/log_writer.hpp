// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Output backend of a RecordLog. The caller fills buffer() and appends it to the file with write(). After a short
/// write, the writer writes the remaining bytes. The first error is permanent and stops all further writes.
///
/// Only the thread that called bind() may use the writer. The caller opens, syncs and closes the file.

#include <cstddef>
#include <cstdint>
#include <span>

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

}  // namespace lockstep
