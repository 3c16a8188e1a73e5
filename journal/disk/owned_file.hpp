// SPDX-License-Identifier: Apache-2.0
#pragma once

/// OwnedFile owns an open file and closes it on destruction. The Disk must outlive it. Not thread-safe.

#include <string>
#include <utility>

#include "journal/disk/disk.hpp"

namespace lockstep {

class OwnedFile {
 public:
  OwnedFile() = default;
  OwnedFile(Disk& disk, FileId id) : disk_(&disk), id_(id) {}
  OwnedFile(OwnedFile&& other) noexcept : disk_(other.disk_), id_(std::exchange(other.id_, FileId::none)) {}
  OwnedFile& operator=(OwnedFile&& other) noexcept {
    if (this == &other) return *this;
    close();
    disk_ = other.disk_;
    id_ = std::exchange(other.id_, FileId::none);
    return *this;
  }
  ~OwnedFile() { close(); }

  [[nodiscard]] static Result<OwnedFile> open(Disk& disk, const std::string& path, OpenMode mode) {
    const FileId file = LOCKSTEP_TRY(disk.open(path, mode));
    return OwnedFile(disk, file);
  }

  [[nodiscard]] FileId id() const { return id_; }
  [[nodiscard]] bool is_open() const { return id_ != FileId::none; }
  void close() {
    if (is_open()) disk_->close(std::exchange(id_, FileId::none));
  }

 private:
  Disk* disk_ = nullptr;
  FileId id_ = FileId::none;
};

}  // namespace lockstep
