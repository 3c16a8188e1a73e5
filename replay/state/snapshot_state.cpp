// SPDX-License-Identifier: Apache-2.0
#include "replay/state/snapshot_state.hpp"

#include <fmt/format.h>

#include <algorithm>

#include "journal/snapshot/snapshot_reader.hpp"
#include "replay/state/state_names.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep {
namespace {

class SnapshotState final : public StateSource {
 public:
  SnapshotState(Disk& disk, OwnedFile file, SnapshotReader reader, Manifest stored,
                std::shared_ptr<const MessageDecoder> messages)
      : disk_(disk),
        file_(std::move(file)),
        reader_(std::move(reader)),
        manifest_(std::move(stored)),
        decoder_(std::move(messages)) {
    for (const SnapshotArena& arena : reader_.arenas())
      if (arena.actor_type != 0) arenas_.push_back(&arena);
    std::ranges::sort(arenas_, {}, owner);
  }

  const Manifest& manifest() const override { return manifest_; }
  const MessageDecoder& decoder() const override { return *decoder_; }
  Position position() const override { return Position::after(position_of(reader_.header())); }
  Checkpoint hashes() const override { return checkpoint_of(reader_.header()); }

  std::vector<Address> actors() override {
    std::vector<Address> all(arenas_.size());
    std::ranges::transform(arenas_, all.begin(), owner);
    return all;
  }

  Result<std::span<const std::byte>> image(const Address& actor) override {
    const auto found = std::ranges::lower_bound(arenas_, actor, {}, owner);
    if (found == arenas_.end() || owner(*found) != actor) return std::span<const std::byte>{};
    // Read the file directly. The actors are not stored in address order, so SnapshotReader's read-ahead would be
    // wasted.
    image_.resize((*found)->image_bytes);
    const std::size_t read = LOCKSTEP_TRY(disk_.read(file_.id(), (*found)->offset, image_));
    if (read == image_.size() && arena_digest(image_) == (*found)->digest) return std::span<const std::byte>(image_);
    return fail(ErrorCode::corrupt, fmt::format("{}: the state of {} does not match its hash; use another snapshot",
                                                reader_.path(), actor_name(manifest_, actor)));
  }

  Result<StateOrigin> finish() override {
    return StateOrigin{
        .path = reader_.path(),
        .position = position(),
        .verification = {.verdict = Verification::Verdict::equal, .equal_up_to_batch = position().batch}};
  }

 private:
  static Address owner(const SnapshotArena* arena) { return {arena->actor_type, 0, arena->actor_key}; }

  Disk& disk_;
  OwnedFile file_;
  SnapshotReader reader_;
  Manifest manifest_;
  std::shared_ptr<const MessageDecoder> decoder_;
  std::vector<const SnapshotArena*> arenas_;  // Sorted by owner.
  std::vector<std::byte> image_;
};

}  // namespace

Result<std::unique_ptr<StateSource>> open_snapshot_state(Disk& disk, const std::string& path) {
  auto reader = LOCKSTEP_TRY(SnapshotReader::open(disk, path));
  auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  auto manifest = Manifest::decode(reader.manifest());
  if (!manifest) return fail(ErrorCode::incompatible, fmt::format("{}: {}", path, manifest.error()));
  auto decoder = LOCKSTEP_TRY(attach_decoder(*manifest));
  return std::make_unique<SnapshotState>(disk, std::move(file), std::move(reader), std::move(*manifest),
                                         std::move(decoder));
}

}  // namespace lockstep
