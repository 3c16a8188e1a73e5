// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/migration_difference.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cstring>
#include <vector>

#include "base/text.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "replay/core/actor_names.hpp"
#include "replay/debugger/state_report.hpp"
#include "replay/debugger/value_difference.hpp"

namespace lockstep {
namespace {

/// Shortens the texts of two values, and keeps the place at which they begin to differ.
std::array<std::string, 2> abbreviated_at_difference(const std::array<std::string, 2>& texts) {
  constexpr std::size_t context_bytes = 40;
  const auto common_bytes = static_cast<std::size_t>(std::ranges::mismatch(texts[0], texts[1]).in1 - texts[0].begin());
  if (common_bytes <= 2 * context_bytes) return {abbreviated(texts[0]), abbreviated(texts[1])};

  std::size_t start = common_bytes - context_bytes;
  while (start > 0 && (static_cast<unsigned char>(texts[0][start]) & 0xc0U) == 0x80U) --start;  // Inside a character.
  return {"[...] " + abbreviated(texts[0].substr(start)), "[...] " + abbreviated(texts[1].substr(start))};
}

std::vector<std::string> describe_migrated_images(const Manifest& manifest, const ImagePair& images) {
  const Address actor = address_in(images[1]);
  const std::string name = actor_name(manifest, actor);
  const ValueDifferences differences = compare_images(actor_descriptor(manifest, actor), name, images);

  std::vector<std::string> lines;
  if (differences.empty() || differences[0].kind == ValueDifference::Kind::bytes)
    lines.push_back(fmt::format(
        "{} differs only in bytes outside its values; check the order in which a hook fills containers, and the "
        "capacity that it reserves",
        name));
  for (const ValueDifference& difference : differences) {
    const auto [one, other] = abbreviated_at_difference(difference.values);
    lines.push_back(fmt::format("{}: {} in one run, {} in the other", abbreviated(difference.name), one, other));
  }
  return lines;
}

/// Returns the first difference that `find_difference` reports, or the reason why there is none.
std::string search_migrations(const std::function<Result<std::string>()>& find_difference) {
  constexpr int max_comparisons = 3;
  for (int i = 0; i < max_comparisons; ++i) {
    const Result<std::string> difference = find_difference();
    if (!difference) return "the actor is unknown, because a further comparison failed: " + difference.error().message;
    if (!difference->empty()) return *difference;
  }
  return fmt::format("the actor is unknown, because the difference did not recur in {} further comparisons",
                     max_comparisons);
}

}  // namespace

Result<std::string> find_migration_difference(SnapshotReader& old, const Application& application,
                                              const Genesis& genesis, const OtherMigration& other,
                                              const MigrationOptions& options) {
  std::vector<std::string> lines;
  std::uint64_t differing_actors = 0;
  const auto compare_actor = [&](const MigratedArena& actor) -> Result<void> {
    if (!actor.is_converted) return {};
    const std::span<const std::byte> image = LOCKSTEP_TRY(other(actor));
    if (image.size() == actor.image.size() && std::memcmp(image.data(), actor.image.data(), image.size()) == 0)
      return {};

    ++differing_actors;
    if (differing_actors == 1) lines = describe_migrated_images(application.manifest(), {image, actor.image});
    return {};
  };
  LOCKSTEP_TRY(visit_migration(old, application, genesis, compare_actor, options));

  if (differing_actors == 1) lines.emplace_back("no other actor differs");
  if (differing_actors == 2) lines.emplace_back("1 other actor differs");
  if (differing_actors > 2) lines.push_back(fmt::format("{} other actors differ", differing_actors - 1));
  return join(lines, "\n  ");
}

Result<std::string> find_migration_difference(SnapshotReader& old, const Application& application,
                                              const Genesis& genesis, const MemorySnapshot& migrated,
                                              const MigrationOptions& options) {
  const MemorySnapshot::View view = LOCKSTEP_TRY(migrated.view());
  const auto stored_image = [&](const MigratedArena& actor) -> Result<std::span<const std::byte>> {
    if (actor.index < view.arenas.size()) {
      const std::span<const std::byte> image = view.image(view.arenas[actor.index]);
      if (address_in(image) == address_in(actor.image)) return image;
    }
    return fail(ErrorCode::corrupt, fmt::format("{} has other actors than {}", MemorySnapshot::name, old.path()));
  };
  return find_migration_difference(old, application, genesis, stored_image, options);
}

Result<void> require_same_migration(const Digest& first_root, const Digest& second_root,
                                    const std::function<Result<std::string>()>& find_difference) {
  if (first_root == second_root) return {};
  return fail(ErrorCode::incompatible,
              "the migration is not deterministic; migrate() hooks and field initialisers must depend only on the old "
              "state:\n  " +
                  search_migrations(find_difference));
}

}  // namespace lockstep
