// SPDX-License-Identifier: Apache-2.0
#include "runtime/storage/kept_objects.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <memory>
#include <optional>
#include <utility>

#include "base/log.hpp"
#include "base/text.hpp"
#include "runtime/apply/execution.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/hosted/aside_saver.hpp"

namespace lockstep {
namespace {

constexpr std::string_view kept_objects_prefix = "objects-";

template <class Header>
std::uint64_t kept_checksum(const Header& header) {
  return xxh3_64(object_bytes(header).first(offsetof(Header, checksum)));
}

std::uint64_t exact_checksum_of(const Actor& actor, const detail::HostedField& field) {
  std::uint64_t checksum = 0;
  static_cast<void>(
      detail::run_hidden([&] { checksum = field.type->exact_checksum(current_object_of(actor, field)); }));
  return checksum;
}

class ObjectKeeper {
 public:
  ObjectKeeper(Disk& disk, const std::string& directory, const Checkpoint& state)
      : disk_(disk), directory_(directory), header_{.batch = state.batch, .root = state.root} {}

  Result<void> add(ActorHost& host) {
    for (const Address& address : host.hosted().actors_with(HostedObjects::Selection::used)) {
      const Actor& actor = *host.actors().find(address);
      for (std::size_t field = 0; field != actor.type->hosted.size(); ++field) LOCKSTEP_TRY(add(host, actor, field));
    }
    return {};
  }

  Result<void> publish() {
    if (!file_) return all_saved_;

    header_.checksum = kept_checksum(header_);
    LOCKSTEP_TRY(disk_.write(file_->id(), 0, object_bytes(header_)));
    LOCKSTEP_TRY(disk_.sync(file_->id()));
    LOCKSTEP_TRY(disk_.rename(temporary_, directory_ + "/" + kept_objects_name(header_.batch)));
    LOCKSTEP_TRY(disk_.sync_directory(directory_));
    return all_saved_;
  }

  /// Frees the space of a file that was not published.
  ~ObjectKeeper() {
    if (file_ && header_.checksum == 0) static_cast<void>(disk_.remove(temporary_));
  }
  ObjectKeeper(const ObjectKeeper&) = delete;
  ObjectKeeper& operator=(const ObjectKeeper&) = delete;

 private:
  Result<void> add(ActorHost& host, const Actor& actor, std::size_t index) {
    const detail::HostedField& field = actor.type->hosted[index];
    const detail::ChangeLog& changes = field.log_in(actor.root());
    if (changes.version == 0 || current_object_of(actor, field) == nullptr) return {};

    host.hosted().enter(actor.address());
    const std::uint64_t exact_checksum = exact_checksum_of(actor, field);
    const Result<AsideSaver::Image> image = saver_.save_only(actor, field);
    host.monitor().leave();

    if (image) return write({index, changes.version, exact_checksum, image->size(), xxh3_64(*image)}, *image);
    all_saved_ = fail(ErrorCode::incompatible,
                      fmt::format("{}: {}", hosted_name(*actor.type, actor.address(), field), saver_.failure_reason()));
    return {};
  }

  Result<void> write(KeptObject object, AsideSaver::Image image) {
    if (!file_) {
      LOCKSTEP_TRY(remove_kept_objects(disk_, directory_, 0, 1));
      file_.emplace(LOCKSTEP_TRY(OwnedFile::open(disk_, temporary_, OpenMode::create)));
    }

    object.checksum = kept_checksum(object);
    LOCKSTEP_TRY(disk_.write(file_->id(), end_, object_bytes(object)));
    LOCKSTEP_TRY(disk_.write(file_->id(), end_ + sizeof object, image));
    end_ += sizeof object + image.size();
    header_.count += 1;
    return {};
  }

  Disk& disk_;
  const std::string& directory_;
  const std::string temporary_ = directory_ + "/" + kept_objects_name(0);  // No start passes batch 0.
  KeptObjectsHeader header_;
  std::optional<OwnedFile> file_;
  std::uint64_t end_ = sizeof header_;
  AsideSaver saver_;
  Result<void> all_saved_;
};

class ObjectRestorer {
 public:
  explicit ObjectRestorer(Execution& execution) : execution_(execution) {}

  Result<void> restore(const KeptObject& kept, std::span<const std::byte> image) {
    const Address address = address_in(image);
    ActorHost& host = execution_.host(execution_.owner(address)).get();
    const Actor* const actor = host.actors().find(address);
    if (actor == nullptr || kept.field >= actor->type->hosted.size() ||
        image.size() < Arena::initial_bytes(actor->type->first_block_bytes()))
      return fail(ErrorCode::corrupt, "a kept object belongs to no actor");

    const detail::HostedField& field = actor->type->hosted[kept.field];
    const auto differing_change = host.hosted().try_rebuild(*actor, field);
    std::string difference = compare(*actor, kept, image, "a rebuild");
    if (differing_change) difference = differing_change->text() + (difference.empty() ? "" : "; ") + difference;
    if (difference.empty()) return {};

    const std::string name = hosted_name(*actor->type, address, field);
    if (auto loss = replace(host, *actor, kept, image)) {
      loss->seq = first_seq(*actor, field);
      host.hosted().note_difference(name, *loss);
    } else if (first_difference_.empty()) {
      first_difference_ = differing_rebuild_text(name, difference);
    }
    return {};
  }

  [[nodiscard]] const std::string& first_difference() const { return first_difference_; }

 private:
  /// Constructs the object from its kept save. Returns how it still differs, if it does.
  std::optional<detail::Rebuild::Difference> replace(ActorHost& host, const Actor& actor, const KeptObject& kept,
                                                     std::span<const std::byte> image) {
    const detail::HostedField& field = actor.type->hosted[kept.field];
    auto origin = std::make_unique<detail::SideSave>(std::vector(image.begin(), image.end()), kept.version);
    auto failure = host.hosted().try_rebuild(actor, field, std::move(origin));
    if (failure || field.type->save_mode == SaveMode::lossy) return failure;

    const std::string loss = compare(actor, kept, image, "a save and a load");
    if (loss.empty()) return std::nullopt;
    return detail::Rebuild::Difference{.what = "does not restore the object that was saved: " + loss};
  }

  /// Returns how the live object differs from the kept one, or "".
  std::string compare(const Actor& actor, const KeptObject& kept, AsideSaver::Image image, const char* event) {
    const detail::HostedField& field = actor.type->hosted[kept.field];
    if (current_object_of(actor, field) == nullptr) return {};
    const Result<AsideSaver::Image> now = saver_.save_only(actor, field);
    if (!now) return saver_.failure_reason();

    std::string difference =
        xxh3_64(*now) == kept.image_checksum ? "" : first_saved_difference(*actor.type, image, *now, event);
    if (difference.empty() && exact_checksum_of(actor, field) != kept.exact_checksum)
      return fmt::format("its checksum changes in {}, so its save is not exact", event);
    return difference;
  }

  /// Returns the seq of the oldest unsaved change, or 0.
  static std::uint64_t first_seq(const Actor& actor, const detail::HostedField& field) {
    const CurrentArena current(*actor.arena);
    std::uint64_t seq = 0;
    field.log_in(actor.root()).for_each([&](const detail::StoredChange& change) {
      if (seq == 0) seq = change.seq;
    });
    return seq;
  }

  Execution& execution_;
  AsideSaver saver_;
  std::string first_difference_;
};

}  // namespace

std::string kept_objects_name(std::uint64_t batch) {
  return fmt::format("{}{}", kept_objects_prefix, batch);
}

Result<std::vector<std::uint64_t>> list_kept_objects(Disk& disk, const std::string& directory) {
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  std::vector<std::uint64_t> batches;
  for (const std::string& name : names) {
    if (!name.starts_with(kept_objects_prefix)) continue;
    if (const auto batch = parse_decimal<std::uint64_t>(name.substr(kept_objects_prefix.size())))
      batches.push_back(*batch);
  }
  std::ranges::sort(batches);
  return batches;
}

Result<void> remove_kept_objects(Disk& disk, const std::string& directory, std::uint64_t first, std::uint64_t end) {
  const auto batches = LOCKSTEP_TRY(list_kept_objects(disk, directory));
  for (const std::uint64_t batch : batches)
    if (first <= batch && batch < end) LOCKSTEP_TRY(disk.remove(directory + "/" + kept_objects_name(batch)));
  return {};
}

Result<void> keep_objects(Disk& disk, const std::string& directory, Execution& execution, const Checkpoint& state) {
  ObjectKeeper keeper(disk, directory, state);
  for (std::uint32_t i = 0; i != execution.executors(); ++i) LOCKSTEP_TRY(keeper.add(execution.host(i).get()));
  return keeper.publish();
}

Result<void> read_kept_objects(Disk& disk, const std::string& path, const KeptObjectVisitor& visit) {
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  const std::uint64_t size = LOCKSTEP_TRY(disk.size(file.id()));
  std::uint64_t offset = 0;
  const auto damage = [&] {
    return fail(ErrorCode::corrupt, fmt::format("{} is damaged before byte {}", path, offset));
  };
  const auto read_header = [&](auto& header) -> Result<void> {
    offset += LOCKSTEP_TRY(disk.read(file.id(), offset, std::as_writable_bytes(std::span(&header, 1))));
    return header.checksum == kept_checksum(header) ? Result<void>() : damage();
  };

  KeptObjectsHeader header;
  LOCKSTEP_TRY(read_header(header));
  if (header.magic != KeptObjectsHeader().magic || header.version != KeptObjectsHeader().version)
    return fail(ErrorCode::incompatible, path + " has an unknown format");

  for (std::uint64_t i = 0; i != header.count; ++i) {
    KeptObject object;
    LOCKSTEP_TRY(read_header(object));
    if (object.image_bytes > size - offset || object.image_bytes < sizeof(ArenaHeader) + sizeof(ActorHeader))
      return damage();

    std::vector<std::byte> image(object.image_bytes);
    offset += LOCKSTEP_TRY(disk.read(file.id(), offset, image));
    if (xxh3_64(image) != object.image_checksum) return damage();
    LOCKSTEP_TRY(visit(header, object, std::move(image)));
  }
  return {};
}

std::string restore_objects(Disk& disk, const std::string& directory, Execution& execution, const Checkpoint& state) {
  if (!execution.application().has_hosted_objects() || state.batch == 0) return {};
  const auto batches = list_kept_objects(disk, directory);
  if (batches && !std::ranges::binary_search(*batches, state.batch)) return {};

  ObjectRestorer restorer(execution);
  const auto restore = [&](const KeptObjectsHeader& header, const KeptObject& kept,
                           const std::vector<std::byte>& image) {
    // The hash log reports another root, unless an operator has given up that state.
    return header.root == state.root ? restorer.restore(kept, image) : Result<void>();
  };
  if (const auto read = read_kept_objects(disk, directory + "/" + kept_objects_name(state.batch), restore); !read)
    log(LogLevel::error, "node", "cannot compare the hosted objects with those of the last stop: {}; check the disk",
        read.error().message);
  return restorer.first_difference();
}

}  // namespace lockstep
