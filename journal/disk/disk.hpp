// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The interface for all storage access. runtime/io implements it with io_uring or threads. Tests use a simulated disk
/// to inject faults. There are two kinds of call:
///
/// * Blocking calls serve startup, shutdown, recovery and tools. Their errors name the operation, file and errno.
/// * Asynchronous calls serve the write path. They complete through poll(), in any order. Buffers passed to
///   submit_write() must stay valid and unchanged until completion.
///
/// One thread owns a Disk. Failed writes and syncs are never retried.

#include <sys/uio.h>

#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "base/error.hpp"

namespace lockstep {

/// Handle of an open file.
enum class FileId : std::int32_t { none = -1 };

enum class OpenMode {
  read,           ///< Opens an existing file for buffered reads.
  write_direct,   ///< Opens an existing file for O_DIRECT I/O. Offsets, lengths and buffers must be 4096-aligned.
  read_direct,    ///< Like write_direct, but needs and gives no write access.
  create_direct,  ///< Like write_direct, but creates the file. Fails if it exists.
  create,         ///< Creates a file for buffered I/O. Fails if it exists.
  append,         ///< Buffered appends. Creates the file if it is missing.
};

enum class WriteMode {
  plain,       ///< The data is durable only after a later sync.
  synced,      ///< The data is durable on completion (RWF_DSYNC). Other writes to the file may not be.
  background,  ///< Like `plain`, but another thread starts the write. That is slower, but costs the caller less.
};

/// Tells a file from another one that has had the same path (`st_dev` and `st_ino` in inode(7)).
struct FileIdentity {
  std::uint64_t device = 0;
  std::uint64_t inode = 0;

  friend bool operator==(const FileIdentity&, const FileIdentity&) = default;
};

class Pacer;

struct DiskCompletion {
  std::uint64_t token = 0;
  /// Bytes written, 0 for a sync or a background task that succeeded, or -errno.
  std::int64_t result = 0;
};

class Disk {
 public:
  virtual ~Disk() = default;

  // Blocking calls.
  [[nodiscard]] virtual Result<FileId> open(const std::string& path, OpenMode mode) = 0;
  /// Closes the file once its pending asynchronous operations have completed.
  virtual void close(FileId file) = 0;
  [[nodiscard]] virtual Result<std::uint64_t> size(FileId file) = 0;
  /// Reads up to `into.size()` bytes; fewer only at the end of the file.
  [[nodiscard]] virtual Result<std::size_t> read(FileId file, std::uint64_t offset, std::span<std::byte> into) = 0;
  /// Writes all of `bytes` or fails.
  [[nodiscard]] virtual Result<void> write(FileId file, std::uint64_t offset, std::span<const std::byte> bytes) = 0;
  [[nodiscard]] virtual Result<void> sync(FileId file) = 0;
  [[nodiscard]] virtual Result<void> sync_directory(const std::string& path) = 0;
  /// Reserves space for [0, bytes) of an empty file, which then reads as zeros (fallocate(2)).
  [[nodiscard]] virtual Result<void> allocate(FileId file, std::uint64_t bytes) = 0;
  /// Writes zeros to an allocated range that has no data. The first write to such a range makes the next sync store the
  /// file's extents too, so this speeds up the syncs of later writes.
  [[nodiscard]] virtual Result<void> write_zeros(FileId file, std::uint64_t offset, std::uint64_t bytes) = 0;
  /// Makes later reads come from the device. After a failed sync, the page cache can hold data that the device lacks.
  virtual void drop_cache(FileId /*file*/) {}
  /// Returns an offset from which a synced file is a hole, and so reads as zeros (SEEK_DATA in lseek(2)).
  [[nodiscard]] virtual Result<std::uint64_t> data_end(FileId file) { return size(file); }
  [[nodiscard]] virtual Result<void> truncate(FileId file, std::uint64_t bytes) = 0;
  [[nodiscard]] virtual Result<void> rename(const std::string& from, const std::string& to) = 0;
  [[nodiscard]] virtual Result<void> remove(const std::string& path) = 0;
  /// Creates a directory and its parents. Succeeds if it already exists.
  [[nodiscard]] virtual Result<void> make_directory(const std::string& path) = 0;
  /// Returns the sorted entry names, without "." and "..".
  [[nodiscard]] virtual Result<std::vector<std::string>> list(const std::string& path) = 0;
  /// Maps the file as shared memory. The contents survive a process crash but not a power loss. A missing file, or a
  /// file of another size, is reset to `bytes` zeros.
  [[nodiscard]] virtual Result<std::shared_ptr<std::byte[]>> map_shared(const std::string& path, std::size_t bytes) = 0;
  /// Takes an exclusive flock. Fails with ErrorCode::busy if another process or descriptor holds it.
  [[nodiscard]] virtual Result<void> lock(FileId file) = 0;
  /// Opens a directory so that it can be locked.
  [[nodiscard]] virtual Result<FileId> open_directory(const std::string& path) = 0;
  /// Returns the free space that an unprivileged user may use in `directory`, or UINT64_MAX if it is unknown.
  [[nodiscard]] virtual std::uint64_t available_bytes(const std::string& /*directory*/) { return UINT64_MAX; }
  /// Returns the identity of a file or a directory, or nullopt if there is none at `path`.
  [[nodiscard]] virtual Result<std::optional<FileIdentity>> identify(const std::string& path) {
    return system_failure("identify", path, ENOTSUP);
  }

  // Optional I/O throttling for background tasks. These calls have an effect only on the Disk object that a task
  // receives when submit_background() runs it.
  /// Throttles the calling background task's later reads and writes with `pacer`. They fail once `pacer` is cancelled.
  virtual void pace_with(Pacer& /*pacer*/) {}
  /// Truncates a deleted file in small steps, unless the file still has another hard link or a reader. Freeing a large
  /// file at once can block the device for tens of milliseconds.
  virtual void free_gradually(FileId /*file*/) {}

  // Asynchronous calls.
  /// Pins `memory`, so that the kernel need not do so for each write of one piece in it (io_uring_register_buffers(3)).
  /// Returns 0 or an errno. Call at most once, before any write is submitted.
  [[nodiscard]] virtual int register_buffer(std::span<std::byte> /*memory*/) { return ENOTSUP; }
  /// Writes up to 1024 buffers contiguously at `offset`. Completes with the number of bytes written. The caller must
  /// treat a short write as a failure.
  virtual void submit_write(FileId file, std::uint64_t offset, std::span<const iovec> pieces, std::uint64_t token,
                            WriteMode mode) = 0;
  /// Submits an fdatasync, which covers every write completed before this call.
  virtual void submit_sync(FileId file, std::uint64_t token) = 0;
  /// Runs `work`, such as preallocating a segment, on another thread. `work` must use only the blocking
  /// calls. The completion's result is 0 on success, or the error converted to -errno, without its message.
  virtual void submit_background(std::function<Result<void>(Disk&)> work, std::uint64_t token) = 0;
  /// Returns the completions since the last call. The span is valid until the next call.
  [[nodiscard]] virtual std::span<const DiskCompletion> poll() = 0;
};

/// OwnedFile owns an open file and closes it on destruction. The Disk must outlive it. Not thread-safe.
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
