// SPDX-License-Identifier: Apache-2.0
#include "cluster/snapshot/snapshot_fetch.hpp"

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

void SnapshotFetch::run(std::function<Result<bool>(File&)> work, std::function<void(const Result<bool>&)> done) {
  const auto result = std::make_shared<Result<bool>>();
  run_task_([file = file_, result, work = std::move(work)] { *result = work(*file); },
            [this, file = file_, result, done = std::move(done)] {
              if (file == file_) done(*result);
            });
}

void SnapshotFetch::stop() {
  if (file_ != nullptr)
    run_task_([file = std::exchange(file_, nullptr)] { file->open.close(), file->verifier.reset(); }, [] {});
  invalid_.reset();
  is_verifying_ = false;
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
  if (offer_ && made.request.term > offer_->request.term) {
    offer_->request.term = made.request.term;
    offer_->leader = peer;
  }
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
  have_ = written_ = asked_ = 0;
  stage_ = Stage::fetching;
  file_ = std::make_shared<File>();
  run(
      [this](File& file) -> Result<bool> {
        static_cast<void>(disk_.remove(path()));  // Remove any file left by an earlier attempt.
        file.open = LOCKSTEP_TRY(OwnedFile::open(disk_, path(), OpenMode::create_direct));
        return true;
      },
      [this](const Result<bool>& created) {
        if (!created) reject(created.error().message);
      });
}

void SnapshotFetch::take_piece(const SnapshotPiece& piece, std::span<const std::byte> bytes, std::int64_t now_ns) {
  if (stage_ != Stage::fetching || piece.digest != offer_->manifest.digest || piece.index != offer_->manifest.index)
    return;
  if (piece.length == 0) return reject("the sender no longer has the file");
  if (piece.offset != have_ || bytes.size() > offer_->manifest.file_bytes - have_ || have_ >= written_ + window_bytes)
    return;
  const auto copy = std::make_shared<AlignedBuffer>(bytes.size());
  std::ranges::copy(bytes, copy->data());
  have_ += bytes.size();
  asked_ = std::max(asked_, have_);
  moved_ns_ = asked_ns_ = now_ns;
  run(
      [this, copy, piece](File& file) -> Result<bool> {
        if (file.open.id() == FileId::none) return false;  // The download is about to be rejected.
        LOCKSTEP_TRY(disk_.write(file.open.id(), piece.offset, copy->span().first(piece.length)));
        return true;
      },
      [this, piece](const Result<bool>& written) {
        if (!written) return reject(written.error().message);
        written_ += piece.length;
      });
}

int SnapshotFetch::work(std::int64_t now_ns, const Ask& ask) {
  if (invalid_) {
    reject_file(*std::exchange(invalid_, std::nullopt), ask);
    return 1;
  }
  if (!offer_ || stage_ == Stage::whole || is_verifying_) return 0;

  if (stage_ == Stage::idle) {
    begin();
  } else if (written_ == offer_->manifest.file_bytes) {
    verify();
  } else if (written_ != have_) {
    moved_ns_ = asked_ns_ = now_ns;  // The sender is not to blame for a slow local disk.
    request_more(ask);
    return 0;
  } else if (newer_ && now_ns >= moved_ns_ + give_up_ns) {
    reject("the download stalled");
    moved_ns_ = asked_ns_ = now_ns;
  } else {
    if (now_ns >= asked_ns_ + retry_ns) {
      asked_ = have_;
      asked_ns_ = now_ns;
    }
    const std::uint64_t asked_before = asked_;
    request_more(ask);
    return asked_ == asked_before ? 0 : 1;
  }
  return 1;
}

void SnapshotFetch::request_more(const Ask& ask) {
  const SnapshotManifest& manifest = offer_->manifest;
  while (asked_ < manifest.file_bytes && asked_ < written_ + window_bytes) {
    const std::uint64_t length = std::min<std::uint64_t>(snapshot_piece_bytes, manifest.file_bytes - asked_);
    ask(offer_->peer, {manifest.digest, manifest.index, asked_, static_cast<std::uint32_t>(length), {}});
    asked_ += length;
  }
}

std::int64_t SnapshotFetch::deadline_ns() const {
  if (!offer_ || stage_ == Stage::whole) return INT64_MAX;
  if (stage_ != Stage::fetching) return is_verifying_ ? INT64_MAX : 0;
  return written_ == have_ ? asked_ns_ + retry_ns : INT64_MAX;
}

/// Verifies the next part of the downloaded file. The first call syncs the file, so that it survives a crash.
void SnapshotFetch::verify() {
  stage_ = Stage::verifying;
  is_verifying_ = true;
  run(
      [this, offered = offer_->manifest](File& file) -> Result<bool> {
        if (file.verifier) return file.verifier->step();
        LOCKSTEP_TRY(disk_.sync(file.open.id()));
        file.open.close();
        auto snapshot = LOCKSTEP_TRY(SnapshotReader::open(disk_, path()));
        if (snapshot.header().cluster_id != cluster_)
          return fail(ErrorCode::corrupt, "the snapshot belongs to another cluster");
        if (manifest_of(snapshot) != offered)
          return fail(ErrorCode::corrupt, "the downloaded file does not match the offered manifest");
        file.verifier.emplace(std::move(snapshot));
        return false;
      },
      [this](const Result<bool>& is_whole) {
        is_verifying_ = false;
        if (!is_whole) invalid_ = is_whole.error();
        if (is_whole.value_or(false)) stage_ = Stage::whole;
      });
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
