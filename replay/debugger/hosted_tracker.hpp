// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A HostedTracker lists what handlers change in the hosted objects of one actor, which a ChangeTracker ignores. It
/// saves an object aside whenever the version of its log has moved, and compares that form with the previous one. The
/// cost of a change is thus proportional to the size of the object. Not thread-safe.

#include <optional>
#include <string>
#include <vector>

#include "replay/debugger/invocation_record.hpp"
#include "runtime/executor/hosted/aside_saver.hpp"

namespace lockstep {

/// Returns true if the state path `inner` is `outer` or a part of it.
[[nodiscard]] bool path_contains(std::string_view outer, std::string_view inner);
/// Returns the paths of the hosted objects that contain the value at `path` or are parts of it, in the order of
/// ActorType::hosted.
[[nodiscard]] std::vector<std::string> hosted_paths(const StateDescriptor& actor, std::string_view path = {});
/// Returns true if `path` names a hosted object or a part of one.
[[nodiscard]] bool is_hosted_path(const StateDescriptor& actor, std::string_view path);

/// Saves the objects in `image` aside, which is a result of replayer.image().
[[nodiscard]] Result<AsideSaver::Image> save_aside(Replayer& replayer, AsideSaver& saver, AsideSaver::Image image);
/// Rebuilds an actor's objects where necessary, so that its next handler need not.
void rebuild_objects(const Actor& actor);

class HostedTracker {
 public:
  /// Tracks the value at `path`, as far as it is hosted. `directory` and `saver` must outlive the tracker.
  HostedTracker(const DataDirectory& directory, const ActorType& type, AsideSaver& saver, const std::string& path);

  [[nodiscard]] bool is_empty() const { return objects_.empty(); }

  /// Takes the actor's state before a handler as the base of the next comparison.
  void follow(const Actor& actor);
  /// Returns the changes that the log has gained since follow(). Call after a commit, and before update().
  [[nodiscard]] std::vector<AppliedChange> applied(const Actor& actor) const;
  /// Appends the differences from the base to `changes`, and replaces the base. `cause` is for FieldChange::cause.
  void update(const Actor& actor, std::vector<FieldChange>& changes, const char* cause = "");
  /// Like update(), for an actor that has stopped.
  void remove(std::vector<FieldChange>& changes);
  /// Returns the differences from the base in the middle of a change, or nullopt if a save fails. The objects may be
  /// inconsistent, so this can crash or hang.
  [[nodiscard]] std::optional<std::vector<FieldChange>> peek(const Actor& actor) const;

 private:
  struct Object {
    const detail::HostedField* field;
    std::string name;                           ///< The path of the field.
    std::string path;                           ///< The tracked part of it.
    std::optional<std::uint64_t> version = {};  ///< Empty while the actor does not exist.
    std::vector<std::byte> image = {};          ///< From AsideSaver::save_only().
    std::string failure = {};                   ///< Why there is no image.
  };

  [[nodiscard]] std::optional<StateView> value_in(const Object& object, AsideSaver::Image image) const;
  void refresh(const Actor& actor, Object& object, std::vector<FieldChange>* changes);
  void compare(const Object& object, AsideSaver::Image image, std::vector<FieldChange>& changes) const;

  const DataDirectory& directory_;
  const StateDescriptor& descriptor_;
  AsideSaver& saver_;
  std::vector<Object> objects_;
};

}  // namespace lockstep
