// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Table of the in-flight operations of one Disk. A slot is an index into the table. Closing a file is deferred until
/// its operations complete, so that its descriptor is not reused too early. Not thread-safe.

#include <unistd.h>

#include <algorithm>
#include <cstdint>
#include <span>
#include <vector>

#include "journal/disk/disk.hpp"

namespace lockstep::io {

class DiskOperations {
 public:
  DiskOperations() = default;
  /// Closes the files whose close was deferred for operations that will now never run.
  ~DiskOperations() {
    for (const FileId file : closing_) ::close(static_cast<int>(file));
  }
  DiskOperations(const DiskOperations&) = delete;
  DiskOperations& operator=(const DiskOperations&) = delete;

  [[nodiscard]] std::uint32_t in_flight() const { return in_flight_; }

  /// Registers an operation and returns its index in the table. Copies the iovec list, because the kernel or a worker
  /// thread reads it later.
  [[nodiscard]] std::uint32_t begin(FileId file, std::span<const iovec> pieces, std::uint64_t token) {
    if (free_.empty()) {
      free_.push_back(static_cast<std::uint32_t>(operations_.size()));
      operations_.emplace_back();
      free_.reserve(operations_.capacity());
    }
    const std::uint32_t slot = free_.back();
    free_.pop_back();
    Operation& operation = operations_[slot];
    operation.pieces.assign(pieces.begin(), pieces.end());
    operation.file = file;
    operation.token = token;
    operation.active = true;
    ++in_flight_;
    return slot;
  }

  /// Returns an operation's iovec list, valid until end().
  [[nodiscard]] std::span<const iovec> pieces(std::uint32_t slot) const { return operations_[slot].pieces; }
  [[nodiscard]] std::uint32_t generation(std::uint32_t slot) const { return operations_[slot].generation; }

  [[nodiscard]] DiskCompletion end(std::uint32_t slot, std::int64_t result) {
    Operation& operation = operations_[slot];
    operation.active = false;
    ++operation.generation;
    free_.push_back(slot);
    --in_flight_;
    if (!closing_.empty() && !is_busy(operation.file) && std::erase(closing_, operation.file) != 0)
      ::close(static_cast<int>(operation.file));
    return {operation.token, result};
  }

  void close(FileId file) {
    if (is_busy(file)) {
      closing_.push_back(file);
    } else {
      ::close(static_cast<int>(file));
    }
  }

 private:
  struct Operation {
    std::uint64_t token = 0;
    FileId file = FileId::none;
    std::uint32_t generation = 0;
    bool active = false;
    std::vector<iovec> pieces;
  };

  [[nodiscard]] bool is_busy(FileId file) const {
    return std::ranges::any_of(operations_, [&](const Operation& o) { return o.active && o.file == file; });
  }

  std::vector<Operation> operations_;
  std::vector<std::uint32_t> free_;
  std::vector<FileId> closing_;
  std::uint32_t in_flight_ = 0;
};

}  // namespace lockstep::io
