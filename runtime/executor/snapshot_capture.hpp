// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Snapshots an executor's state using copy-on-write, while execution continues. After begin(), a page that has not
/// been captured yet is copied into a bounded store (PageQuota) before its first modification. Between batches,
/// capture() queues a few pages for the SnapshotAgent to write, using the copy where one exists.
///
/// Handlers never wait: if the store fills up, the snapshot is abandoned. The size and owner of each arena (per-actor
/// heap) are read from its first page as of begin(), so unmodified arenas need no bookkeeping.
///
/// The output order is: begin, (shard, (arena, pages*)*)*, end. Shards are in ascending order. An abandoned capture
/// sends `end` early.
///
/// Executor thread only, except that the SnapshotAgent consumes ring().

#include <cstdint>
#include <span>
#include <vector>

#include "lockstep/address.hpp"
#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/digest.hpp"
#include "runtime/core/snapshot_control.hpp"
#include "runtime/executor/page_quota.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

class ActorHost;
class Shard;

struct CaptureFrame {
  enum class Kind : std::uint32_t { begin, shard, arena, pages, end };
  Kind kind = Kind::end;
  std::uint32_t actor_type = 0;   ///< For Kind::arena, the owning actor's type. 0 means shard-internal arena `key`.
  std::uint64_t key = 0;          ///< Batch index for Kind::begin, shard id for Kind::shard, actor key for Kind::arena.
  std::uint64_t image_bytes = 0;  ///< Used size of the arena. Set only for Kind::arena.
  std::uint64_t zero = 0;
  Digest effects;  ///< Hash of the shard's effects. Set only for Kind::shard.
  // For Kind::pages, whole pages fill the rest of the frame.
};
static_assert(sizeof(CaptureFrame) == 48);

class SnapshotCapture final : public PageObserver {
 public:
  static constexpr std::size_t pages_per_frame = 16;

  struct Options {
    std::uint64_t quota_bytes = 64U << 20U;
    std::size_t ring_bytes = 4U << 20U;  ///< Size of the ring to the SnapshotAgent; must fit at least four frames.
    std::size_t pages_per_poll = 64;     ///< Pages per capture() call, rounded up to a whole frame.
  };

  SnapshotCapture(SnapshotControl& control, const Options& options);
  SnapshotCapture(const SnapshotCapture&) = delete;
  SnapshotCapture& operator=(const SnapshotCapture&) = delete;

  /// Starts a snapshot of the state after `batch`. Call right after hashing the state. `host` must outlive the capture.
  void begin(std::uint64_t batch, ActorHost& host);
  /// Sends more of the snapshot; call between batches. Returns the page count, but at least 1 if any work was done.
  int capture();
  [[nodiscard]] bool active() const { return host_ != nullptr; }

  [[nodiscard]] ByteRing& ring() { return ring_; }

  void before_change(const std::byte* image, const std::byte* page) override;

 private:
  enum class Step : std::uint8_t { begin, shard, arena, pages, end };
  struct Part {
    Shard* shard = nullptr;
    std::uint32_t arenas = 0;  ///< Number of arenas in the shard when the snapshot started.
    Digest effects;
    const std::byte* begin = nullptr;         ///< Start of the shard's arenas.
    const std::byte* end = nullptr;           ///< End of the shard's arenas when the snapshot started.
    const std::byte* captured_end = nullptr;  ///< Pages below this address have been sent.
  };

  [[nodiscard]] bool advance(std::size_t& pages);
  [[nodiscard]] bool put(const CaptureFrame& frame);
  [[nodiscard]] bool begin_arena();
  [[nodiscard]] bool put_pages(std::size_t& pages);
  [[nodiscard]] const std::byte* page_at_checkpoint(const std::byte* page) const;
  [[nodiscard]] std::uint64_t image_bytes_at_checkpoint(const std::byte* image) const;
  [[nodiscard]] const Part* part_of(const std::byte* page) const;
  void stop_capture();

  SnapshotControl& control_;
  std::size_t pages_per_poll_;
  PageQuota quota_;
  ByteRing ring_;

  ActorHost* host_ = nullptr;  // Owner of the state being captured, or null if no capture is active.
  std::uint64_t batch_ = 0;
  std::vector<Part> parts_;  // Capture progress of each shard, in shard order.
  std::vector<const Part*> parts_by_address_;
  Step step_ = Step::end;
  std::size_t part_ = 0;
  std::uint32_t arena_ = 0;
  const std::byte* image_ = nullptr;  // Arena being captured.
  std::uint64_t image_bytes_ = 0;
};

}  // namespace lockstep
