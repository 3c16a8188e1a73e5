// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/hosted_difference.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <deque>
#include <map>
#include <utility>

#include "replay/debugger/blame.hpp"
#include "replay/debugger/hosted_tracker.hpp"
#include "runtime/storage/kept_objects.hpp"

namespace lockstep {
namespace {

class HostedExplainer {
 public:
  HostedExplainer(const Application& application, const DataDirectory& directory, Bisection& found,
                  const Address& actor)
      : application_(application), directory_(directory), found_(found), actor_(actor) {}

  Result<void> run() {
    if (first_hosted_value() == nullptr) {
      const std::array kept{LOCKSTEP_TRY(read_kept(0)), LOCKSTEP_TRY(read_kept(1))};
      for (std::size_t field = 0; field != type_.hosted.size(); ++field)
        LOCKSTEP_TRY(compare(field, {&kept[0][field], &kept[1][field]}));
    }
    ValueDifference* const value = first_hosted_value();
    return value == nullptr ? Result<void>() : find_writer(*value);
  }

 private:
  /// One object of one member.
  struct Kept {
    std::uint64_t batch = 0;  // 0 if the member has not kept it.
    std::uint64_t version = 0;
    std::vector<std::byte> image = {};
  };

  [[nodiscard]] std::string path_of(const ValueDifference& value) const {
    return value.name.substr(found_.actor.size() + 1);
  }

  [[nodiscard]] ValueDifference* first_hosted_value() const {
    for (ValueDifference& value : found_.differences) {
      if (value.kind != ValueDifference::Kind::field || value.name.contains(StateType::change_log_field)) continue;
      if (is_hosted_path(descriptor_, path_of(value))) return &value;
    }
    return nullptr;
  }

  /// Returns the actor's objects at the member's first stop after the divergence.
  [[nodiscard]] Result<std::vector<Kept>> read_kept(std::size_t side) const {
    const std::string& path = found_.sides[side].path;
    std::vector<Kept> objects(type_.hosted.size());
    // The side can also be an admin address.
    const auto batches = list_kept_objects(directory_.disk(), path).value_or(std::vector<std::uint64_t>());
    const auto batch = std::ranges::lower_bound(batches, found_.batches.last);
    if (batch == batches.end() || *batch > directory_.last().batch) return objects;

    const auto take = [&](const KeptObjectsHeader&, const KeptObject& kept, std::vector<std::byte> image) {
      if (address_in(image) == actor_ && kept.field < objects.size())
        objects[kept.field] = {*batch, kept.version, std::move(image)};
      return Result<void>();
    };
    LOCKSTEP_TRY(read_kept_objects(directory_.disk(), path + "/" + kept_objects_name(*batch), take));
    return objects;
  }

  [[nodiscard]] Result<std::vector<std::byte>> replay_object(std::size_t field, std::uint64_t batch) const {
    const auto replayer = LOCKSTEP_TRY(Replayer::open(directory_, application_, found_.batches.after));
    LOCKSTEP_TRY(replayer->run_through(batch));
    const Actor* const actor = replayer->execution().host(0).find(actor_);
    if (actor == nullptr) return fail(ErrorCode::incomplete, "the actor does not exist in this replay");

    rebuild_objects(*actor);
    AsideSaver saver;
    const auto image = LOCKSTEP_TRY(saver.save_only(*actor, type_.hosted[field]));
    return std::vector(image.begin(), image.end());
  }

  /// Members stop at different batches. A replay then takes the place of one, so that both have the same changes.
  Result<void> compare(std::size_t field, const std::array<const Kept*, 2>& kept) {
    const std::size_t own = kept[0]->batch == 0 || found_.sides[0].is_reproduced ? 1 : 0;
    const std::size_t other = 1 - own;
    if (kept[own]->batch == 0) return {};

    ImagePair images{kept[0]->image, kept[1]->image};
    std::vector<std::byte> replayed;
    if (kept[other]->version != kept[own]->version) {
      replayed = LOCKSTEP_TRY(replay_object(field, kept[own]->batch));
      images[other] = replayed;
    }

    const bool is_substitute = !replayed.empty() && !found_.sides[other].is_reproduced;
    for (ValueDifference& value : compare_images(directory_, actor_, images)) {
      if (value.kind != ValueDifference::Kind::field) continue;
      if (is_substitute) value.values[other] = fmt::format("unknown; this replay has {}", value.values[other]);
      value.at_batch = kept[own]->batch;
      found_.differences.push_back(std::move(value));
    }
    return {};
  }

  /// Returns the earliest position to search. The search saves the object after each change, so it must be bounded.
  [[nodiscard]] Result<Position> start_of_search(const Position& end) const {
    constexpr std::uint64_t max_saved_bytes = 4ULL << 30U;
    const auto replayer = LOCKSTEP_TRY(Replayer::open(directory_, application_, found_.batches.after));
    LOCKSTEP_TRY(replayer->run_through(end.batch));
    const std::uint64_t actor_bytes = LOCKSTEP_TRY(replayer->image(actor_)).size();
    const std::uint64_t max_changes = 2 + max_saved_bytes / (actor_bytes + page_bytes);
    if (end.seq <= directory_.first().seq + max_changes) return directory_.first();
    return directory_.at_seq(end.seq - max_changes);
  }

  Result<void> find_writer(ValueDifference& value) {
    const Position end = LOCKSTEP_TRY(found_.invocation ? directory_.resolve(found_.invocation->id.text())
                                                        : directory_.after_batch(found_.batches.last));
    const BlameOptions options{
        {actor_, path_of(value)}, LOCKSTEP_TRY(start_of_search(end)), end, /*ignore_mismatch=*/true};
    std::deque<BlameEntry> writers;
    LOCKSTEP_TRY(blame_newest(directory_, application_, options, 1, writers));
    if (writers.empty())
      return fail(ErrorCode::incomplete,
                  fmt::format("in this replay, no change after seq {} writes {} before the results differ; suspect an "
                              "earlier change, faulty hardware, or a write outside apply()",
                              options.from->seq, value.name));

    LOCKSTEP_TRY(find_source_lines(directory_, application_, options, writers));
    value.writer = writers.back().invocation.id;
    value.stores = writers.back().stores;
    if (!writers.back().no_line_reason.empty()) return fail(ErrorCode::incomplete, writers.back().no_line_reason);
    return {};
  }

  const Application& application_;
  const DataDirectory& directory_;
  Bisection& found_;
  const Address actor_;
  const ActorType& type_ = *application_.actor(actor_.type);
  const StateDescriptor& descriptor_ = *directory_.descriptor_of(actor_.type);
};

}  // namespace

void explain_hosted_objects(const Application& application, const DataDirectory& directory, Bisection& found) {
  const auto path = parse_actor_path(directory.manifest(), found.actor);
  const ActorType* const type = path ? application.actor(path->actor.type) : nullptr;
  if (type == nullptr || type->hosted.empty()) return;

  if (const auto explained = HostedExplainer(application, directory, found, path->actor).run(); !explained)
    found.undetermined.push_back("could not determine the line in the hosted code: " + explained.error().message);
}

}  // namespace lockstep
