// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Chooses the executable that replays a release. The first of these that exists is taken:
///
///     1. NAME-N in the directory that the user has named.
///     2. This program, if it has the release's actors and messages.
///     3. The file that a node of this user has recorded on this host (HistoryFile::is_local).
///     4. NAME-N beside this program, if that is called NAME-M.
///     5. A file or a path that came with the data, if the user has consented to its SHA-256 digest.
///
/// A local file must pass the checks of ReleaseExecutable::find(). A file of the last kind is hashed and executed as a
/// private copy, so nobody can change it in between. Blocking; not thread-safe.

#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "lockstep/application.hpp"
#include "replay/core/data_directory.hpp"
#include "replay/core/release_executable.hpp"

namespace lockstep {

/// What the user has said about executables. A command passes it on to the programs that it runs.
struct ExecutableChoices {
  std::string releases = {};              ///< A directory with NAME-N for each release N, or empty.
  std::vector<std::string> trusted = {};  ///< SHA-256 digests, in hex.
  std::string program_file = {};          ///< The file of the program that the user has run.
};

struct ChosenExecutable {
  ReleaseExecutable file;
  bool is_own = false;  ///< It is the build that this process runs.
  bool came_with_data = false;
};

class Executables {
 public:
  /// The executables that a copy of a history carries.
  struct Carried {
    /// Returns the name of the one for a release, or "" if there is none.
    std::function<std::string(const Release&)> name;
    /// Writes it to a new file.
    std::function<Result<void>(const Release&, const std::string& target)> copy;
  };
  struct Sources {
    const Application* application = nullptr;  ///< Null in the standalone tool.
    ExecutableChoices choices = {};
    std::uint32_t own_release = 0;  ///< A release for which a parent process has chosen this program, or 0.
    bool asks_for_consent = true;   ///< If false, what came with the data is never copied or run.
    Carried carried = {};
    std::function<Result<std::string>()> private_directory = {};
  };

  /// `directory` must cover all releases, and outlive this object.
  Executables(const DataDirectory& directory, Sources sources) : directory_(directory), sources_(std::move(sources)) {}

  /// Fails with ErrorCode::incomplete if the executable is missing or needs consent. The message then follows the word
  /// "because". The result is valid as long as this object.
  [[nodiscard]] Result<const ChosenExecutable*> choose(const Release& release);
  [[nodiscard]] bool is_own(const Release& release);
  /// Like choose(), but ignores what came with the data. Returns null if there is no executable.
  [[nodiscard]] Result<const ChosenExecutable*> choose_local(const Release& release);
  /// Returns the name of the file or the path for `release` that came with the data, or "".
  [[nodiscard]] std::string untrusted_name(const Release& release) const;
  /// Writes the executable of `release` to a new file that cannot be executed. Needs no consent. Returns false if there
  /// is none.
  [[nodiscard]] Result<bool> copy(const Release& release, const std::string& target);

 private:
  [[nodiscard]] Result<std::optional<ReleaseExecutable>> find_local(const Release& release) const;
  [[nodiscard]] std::optional<ReleaseExecutable> find_beside_program(const Release& release) const;
  [[nodiscard]] std::optional<ReleaseExecutable> find_at_foreign_path(const Release& release) const;
  [[nodiscard]] Result<void> copy_untrusted(const Release& release, const std::string& target) const;
  [[nodiscard]] Result<ReleaseExecutable> open_with_consent(const Release& release) const;

  const DataDirectory& directory_;
  const Sources sources_;
  std::map<std::uint32_t, ChosenExecutable> chosen_;  // By Genesis::release.
};

}  // namespace lockstep
