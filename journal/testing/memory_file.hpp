// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MemoryFile models a file's visible content, durable content and unsynced changes. Every 512 bytes of an unsynced
/// write, and every size change, form one numbered piece. The caller chooses which pieces survive a power cut.
///
/// A failed sync makes some of the unsynced pieces durable and loses the others, even if later syncs succeed. With
/// direct I/O, later reads show that the data is lost. With buffered I/O, reads still return the lost data, as the page
/// cache would. Single-threaded.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <random>
#include <span>
#include <vector>

namespace lockstep {

inline constexpr std::size_t device_piece_bytes = 512;

/// Returns true if the nth unsynced change (such as 512 bytes of a write) survives the power cut.
using Survival = std::function<bool(std::size_t)>;

/// A copy-on-write byte buffer.
class SharedBytes {
 public:
  SharedBytes() : SharedBytes(std::vector<std::byte>{}) {}
  explicit SharedBytes(std::vector<std::byte> bytes)
      : bytes_(std::make_shared<std::vector<std::byte>>(std::move(bytes))) {}
  [[nodiscard]] const std::vector<std::byte>& get() const { return *bytes_; }
  [[nodiscard]] std::vector<std::byte>& change() {
    if (bytes_.use_count() > 1) bytes_ = std::make_shared<std::vector<std::byte>>(*bytes_);
    return *bytes_;
  }
  friend bool operator==(const SharedBytes& a, const SharedBytes& b) {
    return a.bytes_ == b.bytes_ || *a.bytes_ == *b.bytes_;
  }

 private:
  std::shared_ptr<std::vector<std::byte>> bytes_;
};

class MemoryFile {
 public:
  [[nodiscard]] const std::vector<std::byte>& view() const { return view_.get(); }
  [[nodiscard]] const SharedBytes& shared_view() const { return view_; }

  void write(std::uint64_t offset, std::span<const std::byte> bytes, bool buffered);
  void resize(std::uint64_t bytes);
  /// Fills a new file with zeros. For simplicity, a simulated power cut keeps either all of the zeros or none.
  void zero_fill(std::uint64_t bytes);

  /// Starts an asynchronous write and returns its id. The data is not readable yet, but might survive a power cut.
  std::uint64_t begin_write(std::uint64_t offset, std::vector<std::byte> bytes);
  /// Returns the data of an in-flight write.
  [[nodiscard]] std::span<const std::byte> in_flight(std::uint64_t number) const;
  /// Completes an in-flight write, applying its first `bytes` bytes.
  void finish_write(std::uint64_t number, std::size_t bytes);
  /// Fails an in-flight write, applying a random subset of its 512-byte parts.
  void fail_write(std::uint64_t number, std::mt19937_64& random);
  /// Discards a lost or misdirected in-flight write and returns its data.
  std::vector<std::byte> discard_write(std::uint64_t number);
  /// Simulates a failed blocking write by applying a random subset of its 512-byte parts.
  void write_some(std::uint64_t offset, std::span<const std::byte> bytes, bool buffered, std::mt19937_64& random);

  /// Returns the ids of the completed but unsynced changes, which a sync would make durable.
  [[nodiscard]] std::vector<std::uint64_t> settled() const;
  void make_durable(const std::vector<std::uint64_t>& numbers);
  void fail_sync(const std::vector<std::uint64_t>& numbers, std::mt19937_64& random);

  /// Counts the unsynced changes. A write counts as one change per `piece_bytes` bytes.
  [[nodiscard]] std::size_t unsynced_pieces(std::size_t piece_bytes) const;
  /// Returns the content after a power cut. The nth unsynced change is kept if `survives(first + n)` is true.
  [[nodiscard]] SharedBytes content_after_power_cut(const Survival& survives, std::size_t first,
                                                    std::size_t piece_bytes) const;

  /// Overwrites bytes so that reads see them immediately and they survive a power cut. Unsynced changes stay pending.
  void corrupt(std::uint64_t offset, std::span<const std::byte> bytes);
  void set(SharedBytes content);

 private:
  /// An unsynced write or size change.
  struct Change {
    enum class Kind { write, zeros, resize } kind = Kind::write;
    std::uint64_t number = 0;
    std::uint64_t offset = 0;  ///< Write offset, or the new file size.
    std::vector<std::byte> bytes;
    bool in_flight = false;
    bool buffered = false;
  };
  [[nodiscard]] static std::size_t piece_count(const Change& change, std::size_t piece_bytes);
  static void apply(std::vector<std::byte>& content, const Change& change);
  static std::size_t apply_survivors(std::vector<std::byte>& content, const Change& change, const Survival& survives,
                                     std::size_t first, std::size_t piece_bytes);
  [[nodiscard]] std::vector<Change>::iterator find(std::uint64_t number);
  void add(Change change);

  SharedBytes view_;
  SharedBytes durable_;
  std::vector<Change> changes_;
  std::uint64_t next_number_ = 1;
};

/// Returns a predicate that lets each unsynced change survive a power cut with probability 1/2.
[[nodiscard]] Survival draw_survivors(std::mt19937_64& random);

}  // namespace lockstep
