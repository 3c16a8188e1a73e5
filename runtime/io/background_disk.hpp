// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The Disk given to one background task. It supports only blocking calls, and shares no state with the event loop's
/// Disk.

#include "journal/disk/pacer.hpp"
#include "journal/disk/posix_disk.hpp"

namespace lockstep::io {

class BackgroundDisk final : public PosixFiles {
 public:
  void close(FileId file) override;
  Result<std::size_t> read(FileId file, std::uint64_t offset, std::span<std::byte> into) override;
  Result<void> write(FileId file, std::uint64_t offset, std::span<const std::byte> bytes) override;
  void pace_with(Pacer& pacer) override { pacer_ = &pacer; }
  void free_gradually(FileId file) override;

  void submit_write(FileId, std::uint64_t, std::span<const iovec>, std::uint64_t, WriteMode) override { reject(); }
  void submit_sync(FileId, std::uint64_t) override { reject(); }
  void submit_background(std::function<Result<void>(Disk&)>, std::uint64_t) override { reject(); }
  std::span<const DiskCompletion> poll() override { reject(); }

 private:
  [[noreturn]] static void reject();
  /// Sleeps if the rate limiter (Pacer) requires it, then returns how many bytes the next I/O call may transfer. Fails
  /// if the background task was cancelled.
  [[nodiscard]] Result<std::size_t> next_request(std::size_t remaining_bytes);
  [[nodiscard]] bool is_paced() const { return pacer_ != nullptr && pacer_->mode() == Pacer::Mode::paced; }

  Pacer* pacer_ = nullptr;
};

}  // namespace lockstep::io
