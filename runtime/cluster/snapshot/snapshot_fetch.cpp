// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/snapshot/snapshot_fetch.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/log.hpp"
#include "journal/format/snapshot_format.hpp"
#include "journal/snapshot/snapshot_install.hpp"

namespace lockstep::cluster {

std::string SnapshotFetch::path() const {
  return directory_ + "/" + install_snapshot_name;
}

void SnapshotFetch::stop() {
  file_.close();
  verifier_.reset();
  offer_.reset();
  stage_ = Stage::idle;
}

void SnapshotFetch::offer(consensus::NodeId peer, consensus::InstallRequest request, std::int64_t now_ns) {
  const auto manifest = decode_manifest(request.snapshot.manifest);
  if (!manifest || stage_ == Stage::whole) return;
  if (failed_[peer] == manifest->index && now_ns < moved_ns_ + give_up_ns) return;
  Offer made{peer, peer, std::move(request), *manifest};
  if (offer_ && offer_->manifest == made.manifest) {
    offer_ = std::move(made);  // The same snapshot was offered again. Continue downloading it, from this peer.
    return;
  }
  // A different snapshot was offered. Save that offer for later, and continue any download in progress. If the leader
  // has changed, update the download's term and leader.
  if (offer_ && made.request.term > offer_->request.term)
    offer_->request.term = made.request.term, offer_->leader = peer;
  newer_ = std::move(made);
  if (offer_) return;
  moved_ns_ = asked_ns_ = now_ns;
  begin_newer();
}

void SnapshotFetch::begin_newer() {
  stop();
  offer_ = std::exchange(newer_, std::nullopt);
}

void SnapshotFetch::begin() {
  log(LogLevel::info, "cluster", "cannot catch up from the log; fetching node {}'s snapshot of batch {}, {} bytes",
      offer_->peer, offer_->manifest.index, offer_->manifest.file_bytes);
  static_cast<void>(disk_.remove(path()));  // Remove any file left by an earlier attempt.
  auto file = disk_.open(path(), OpenMode::create_direct);
  if (!file) return reject(file.error().message);
  file_ = OwnedFile(disk_, *file);
  have_ = asked_ = 0;
  stage_ = Stage::fetching;
}

void SnapshotFetch::take_piece(const SnapshotPiece& piece, std::span<const std::byte> bytes, std::int64_t now_ns) {
  if (stage_ != Stage::fetching || piece.digest != offer_->manifest.digest || piece.index != offer_->manifest.index)
    return;
  if (piece.length == 0) return reject("the sender no longer has the file");
  if (piece.offset != have_ || bytes.size() > offer_->manifest.file_bytes - have_) return;
  std::memcpy(buffer_.data(), bytes.data(), bytes.size());
  if (auto written = disk_.write(file_.id(), have_, buffer_.span().first(bytes.size())); !written)
    return reject(written.error().message);
  have_ += bytes.size();
  asked_ = std::max(asked_, have_);
  moved_ns_ = asked_ns_ = now_ns;
}

int SnapshotFetch::work(std::int64_t now_ns, const Ask& ask) {
  if (!offer_ || stage_ == Stage::whole) return 0;
  if (stage_ == Stage::idle) {
    begin();
  } else if (have_ == offer_->manifest.file_bytes) {
    if (const auto valid = stage_ == Stage::verifying ? verify() : begin_verifying(); !valid)
      reject_file(valid.error(), ask);
  } else if (newer_ && now_ns >= moved_ns_ + give_up_ns) {
    reject("the download stalled");
    moved_ns_ = asked_ns_ = now_ns;
  } else {
    if (now_ns >= asked_ns_ + retry_ns) asked_ = have_, asked_ns_ = now_ns;
    const std::uint64_t asked_before = asked_;
    request_more(ask);
    return asked_ == asked_before ? 0 : 1;
  }
  return 1;
}

void SnapshotFetch::request_more(const Ask& ask) {
  const SnapshotManifest& manifest = offer_->manifest;
  while (asked_ < manifest.file_bytes && asked_ < have_ + window_bytes) {
    const std::uint64_t length = std::min<std::uint64_t>(snapshot_piece_bytes, manifest.file_bytes - asked_);
    ask(offer_->peer, {manifest.digest, manifest.index, asked_, static_cast<std::uint32_t>(length), {}});
    asked_ += length;
  }
}

std::int64_t SnapshotFetch::deadline_ns() const {
  if (!offer_ || stage_ == Stage::whole) return INT64_MAX;
  return stage_ == Stage::fetching ? asked_ns_ + retry_ns : 0;
}

/// Syncs the downloaded file, so that it survives a crash, and starts verifying it.
Result<void> SnapshotFetch::begin_verifying() {
  LOCKSTEP_TRY(disk_.sync(file_.id()));
  file_.close();
  auto reader = LOCKSTEP_TRY(SnapshotReader::open(disk_, path()));
  if (const std::string fault = fault_of(reader); !fault.empty()) return fail(ErrorCode::corrupt, fault);
  verifier_.emplace(std::move(reader));
  stage_ = Stage::verifying;
  return {};
}

Result<void> SnapshotFetch::verify() {
  if (!LOCKSTEP_TRY(verifier_->step())) return {};
  verifier_.reset();
  stage_ = Stage::whole;
  return {};
}

/// Discards a downloaded file that could not be verified. If its contents are invalid, also tells the sender, which
/// then takes a new snapshot.
void SnapshotFetch::reject_file(const Error& error, const Ask& ask) {
  const SnapshotManifest& manifest = offer_->manifest;
  if (error.code == ErrorCode::corrupt || error.code == ErrorCode::incompatible)
    ask(offer_->peer,
        {.digest = manifest.digest, .index = manifest.index, .length = snapshot_piece_bytes, .rejected = 1});
  reject(error.message);
}

std::string SnapshotFetch::fault_of(const SnapshotReader& snapshot) const {
  if (snapshot.header().cluster_id != cluster_) return "the snapshot belongs to another cluster";
  if (manifest_of(snapshot) != offer_->manifest) return "the downloaded file does not match the offered manifest";
  return {};
}

void SnapshotFetch::reject(const std::string& why) {
  log(LogLevel::warning, "cluster", "discarding the snapshot of batch {} from node {}: {}", offer_->manifest.index,
      offer_->peer, why);
  failed_[offer_->peer] = offer_->manifest.index;
  begin_newer();
}

std::optional<consensus::Message> SnapshotFetch::take() {
  if (stage_ != Stage::whole) return std::nullopt;
  consensus::Message message{offer_->leader, std::move(offer_->request)};
  stop();
  return message;
}

void SnapshotFetch::drop_through(consensus::Index committed) {
  if (newer_ && newer_->manifest.index <= committed) newer_.reset();
  if (offer_ && offer_->manifest.index <= committed) begin_newer();
}

std::optional<FetchProgress> SnapshotFetch::progress() const {
  if (!offer_) return std::nullopt;
  return FetchProgress{offer_->peer, offer_->manifest.index, stage_ == Stage::idle ? 0 : have_,
                       offer_->manifest.file_bytes};
}

bool read_piece_of(Disk& disk, const std::string& directory, const SnapshotPiece& wanted, std::string& output) {
  SnapshotPiece piece = wanted;
  output.assign(sizeof piece + wanted.length, '\0');
  auto file = disk.open(directory + "/" + snapshot_name(wanted.index), OpenMode::read);
  std::size_t got = 0;
  if (file) {
    got = disk.read(*file, wanted.offset, std::as_writable_bytes(std::span(output)).subspan(sizeof piece)).value_or(0);
    disk.close(*file);
  }
  if (got != wanted.length) piece.length = 0;
  output.resize(sizeof piece + piece.length);
  std::memcpy(output.data(), &piece, sizeof piece);
  return piece.length != 0;
}

}  // namespace lockstep::cluster
