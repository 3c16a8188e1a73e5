// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MemoryDisk is an in-memory Disk that simulates power cuts and device faults. Each 512-byte piece of an unsynced or
/// in-flight write may or may not survive a power cut (memory_file.hpp). The same holds for a create, rename or remove
/// until its directory is synced. Tests can enumerate the outcomes or draw them from a seed. Faults are scheduled by
/// operation number (disk_faults.hpp). Runs with the same seed are identical.
///
/// Directories themselves are durable immediately. Submitted calls complete in poll(), by default all of them in order.
/// An assertion checks that a buffer does not change while its write is in flight. Single-threaded.

#include <map>
#include <memory>
#include <optional>
#include <random>
#include <set>
#include <string>

#include "journal/disk/disk.hpp"
#include "journal/testing/disk_faults.hpp"
#include "journal/testing/memory_file.hpp"

namespace lockstep {

class MemoryDisk final : public Disk {
 public:
  using Fault = DiskFault;
  explicit MemoryDisk(std::uint64_t seed = 1) : random_(seed) {}

  /// Schedules a fault for the nth mutating operation from now (1 is the next).
  void fail_at(std::uint64_t nth, Fault fault, int error) { faults_.at(nth, {fault, error}); }
  /// Returns the number of mutating operations so far: write, sync, allocate, truncate, create, rename and remove.
  [[nodiscard]] std::uint64_t operations() const { return faults_.operations(); }
  /// Returns the total size of the ranges passed to write_zeros().
  [[nodiscard]] std::uint64_t zeroed_bytes() const { return zeroed_bytes_; }
  [[nodiscard]] DiskFaults& faults() { return faults_; }
  /// Returns the number of submitted calls that have not completed.
  [[nodiscard]] std::size_t in_flight() const { return submitted_.size(); }
  /// Makes reads that include this byte fail with EIO.
  void make_unreadable(const std::string& path, std::uint64_t offset) { faults_.make_unreadable(path, offset); }
  /// Sets the free space. Growth beyond it fails with ENOSPC. Removing or truncating files frees space.
  void set_free_bytes(std::uint64_t bytes) { free_bytes_ = bytes; }
  /// Makes poll() complete a random subset of the submitted calls, in random order.
  void shuffle_completions() { shuffled_ = true; }
  /// Lets only `calls` more asynchronous operations complete, then stalls the disk.
  void complete_only(std::uint64_t calls) { completions_left_ = calls; }
  /// Stalls submitted calls on files whose path contains `part`. An empty string ends the stall.
  void hold_files(std::string part) { held_ = std::move(part); }

  /// Starts checking that `directory` is locked whenever a file with `part` in its path is written, linked or unlinked.
  void watch_lock(std::string directory, std::string part = "") { watch_ = {std::move(directory), std::move(part)}; }
  /// Returns true if files selected by watch_lock() have changed, and the directory was locked during every change.
  [[nodiscard]] bool lock_was_held() const { return watch_.locked_changes > 0 && watch_.unlocked_changes == 0; }

  /// Returns a random disk state that a power cut could leave now, without locks or open files.
  [[nodiscard]] MemoryDisk after_power_cut(std::uint64_t seed) const;
  /// Returns the number of unsynced changes that a power cut could keep or lose independently. Each `piece_bytes` of a
  /// write is one change. after_power_cut() numbers the changes from 0, with directory changes before file changes.
  [[nodiscard]] std::size_t unsynced_pieces(std::size_t piece_bytes = device_piece_bytes) const;
  /// Returns the disk state after a power cut that keeps only the unsynced changes selected by `survives`.
  [[nodiscard]] MemoryDisk after_power_cut(const Survival& survives,
                                           std::size_t piece_bytes = device_piece_bytes) const;
  /// Returns the disk as a killed process would leave it: all completed writes are kept and no file is open.
  [[nodiscard]] MemoryDisk copy() const;
  /// Returns true if both disks have the same file names and contents, synced or not.
  [[nodiscard]] bool has_files_of(const MemoryDisk& other) const;

  /// Returns a file's content as a read would see it, including unsynced writes.
  [[nodiscard]] std::span<const std::byte> bytes(const std::string& path) const;
  /// Returns a copy of bytes(), which later changes to the file do not affect.
  [[nodiscard]] std::vector<std::byte> content(const std::string& path) const {
    const auto current = bytes(path);
    return {current.begin(), current.end()};
  }
  /// Corrupts a file. Reads see the new bytes immediately, and they survive a power cut.
  void overwrite(const std::string& path, std::uint64_t offset, std::span<const std::byte> bytes);
  /// Flips one bit, counted from the start of the file.
  void flip_bit(const std::string& path, std::uint64_t bit);
  /// Durably creates or replaces a file.
  void put(const std::string& path, std::vector<std::byte> content) {
    put_shared(path, SharedBytes(std::move(content)));
  }

  Result<FileId> open(const std::string& path, OpenMode mode) override;
  void close(FileId file) override;
  Result<std::uint64_t> size(FileId file) override;
  Result<std::size_t> read(FileId file, std::uint64_t offset, std::span<std::byte> into) override;
  Result<void> write(FileId file, std::uint64_t offset, std::span<const std::byte> bytes) override;
  Result<void> sync(FileId file) override;
  Result<void> sync_directory(const std::string& path) override;
  Result<void> allocate(FileId file, std::uint64_t bytes) override;
  Result<void> write_zeros(FileId file, std::uint64_t offset, std::uint64_t bytes) override;
  Result<void> truncate(FileId file, std::uint64_t bytes) override;
  Result<void> rename(const std::string& from, const std::string& to) override;
  Result<void> remove(const std::string& path) override;
  Result<void> make_directory(const std::string& path) override;
  Result<std::vector<std::string>> list(const std::string& path) override;
  Result<std::shared_ptr<std::byte[]>> map_shared(const std::string& path, std::size_t bytes) override;
  Result<void> lock(FileId file) override;
  std::uint64_t available_bytes(const std::string&) override { return free_bytes_; }
  Result<FileId> open_directory(const std::string& path) override;
  Result<std::optional<FileIdentity>> identify(const std::string& path) override;

  void submit_write(FileId file, std::uint64_t offset, std::span<const iovec> pieces, std::uint64_t token,
                    WriteMode mode) override;
  void submit_sync(FileId file, std::uint64_t token) override;
  void submit_background(std::function<Result<void>(Disk&)> work, std::uint64_t token) override;
  std::span<const DiskCompletion> poll() override;

 private:
  using FilePointer = std::shared_ptr<MemoryFile>;
  /// An unsynced directory change: links `path` to `file`, or unlinks it if `file` is null.
  struct NameChange {
    std::string path;
    FilePointer file;
    std::string replaced;  ///< For a rename: the old path, removed atomically.
  };
  struct Handle {
    FilePointer file;  ///< The open file; null if the handle refers to a directory.
    std::string path;
    bool direct = false;
    bool buffered = false;
  };
  struct LockWatch {
    std::string directory;
    std::string part;
    int locked_changes = 0;
    int unlocked_changes = 0;
  };
  struct Submission {
    enum class Kind { write, sync, background } kind = Kind::write;
    std::uint64_t token = 0;
    FilePointer file;
    std::string path;
    std::uint64_t offset = 0;
    WriteMode mode = WriteMode::plain;
    std::uint64_t change = 0;            ///< For a write: the id returned by MemoryFile::begin_write().
    std::vector<iovec> pieces;           ///< For a write: the caller's buffers.
    std::vector<std::uint64_t> covered;  ///< For a sync or a synced write: ids of the changes to make durable.
    std::function<Result<void>(Disk&)> work;
  };

  [[nodiscard]] Result<Handle*> handle_of(FileId file, const char* operation);
  [[nodiscard]] Result<void> check_direct(const Handle& handle, std::uint64_t offset, std::size_t bytes,
                                          const void* address) const;
  [[nodiscard]] Result<void> step_or_fail(const std::string& operation, const std::string& path);
  FileId add_handle(Handle handle);
  void put_shared(const std::string& path, SharedBytes content);
  void note_change(const std::string& path);
  void change_name(NameChange change);
  static void apply(std::map<std::string, FilePointer>& names, const NameChange& change);
  /// Returns the distinct files that could survive a power cut.
  [[nodiscard]] std::vector<FilePointer> files() const;
  /// Reserves space to grow `file` to `bytes`. Returns false if the disk is full.
  [[nodiscard]] bool reserve(const MemoryFile& file, std::uint64_t bytes);
  void release(std::uint64_t bytes);
  void misdirect(const MemoryFile* intended, std::uint64_t offset, std::span<const std::byte> bytes);

  [[nodiscard]] std::int64_t complete(Submission& submission);
  [[nodiscard]] std::int64_t complete_write(Submission& submission);
  [[nodiscard]] std::int64_t complete_sync(const Submission& submission);

  std::mt19937_64 random_;
  std::map<std::string, FilePointer> names_;
  std::map<std::string, FilePointer> durable_names_;
  std::vector<NameChange> name_changes_;
  std::set<std::string> directories_;
  std::map<std::int32_t, Handle> handles_;
  std::map<std::string, std::pair<std::size_t, std::shared_ptr<std::byte[]>>> shared_;  // Memory-mapped files.
  std::set<const void*> locked_files_;
  std::map<std::int32_t, const void*> locks_;
  std::map<std::string, std::shared_ptr<int>> directory_identity_;
  LockWatch watch_;
  std::int32_t next_handle_ = 1;

  std::vector<Submission> submitted_;
  std::vector<DiskCompletion> completed_;
  bool shuffled_ = false;
  std::uint64_t completions_left_ = UINT64_MAX;
  std::string held_;

  DiskFaults faults_;
  std::uint64_t free_bytes_ = UINT64_MAX;
  std::uint64_t zeroed_bytes_ = 0;
};

}  // namespace lockstep
