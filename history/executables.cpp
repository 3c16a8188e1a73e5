// SPDX-License-Identifier: Apache-2.0
#include "history/executables.hpp"

#include <fmt/format.h>
#include <openssl/evp.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <filesystem>
#include <fstream>
#include <memory>

#include "base/text.hpp"
#include "journal/disk/file_contents.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/core/history_file.hpp"

namespace lockstep {
namespace {

Result<std::string> sha256_of_file(const std::string& path) {
  const std::unique_ptr<EVP_MD_CTX, decltype(&EVP_MD_CTX_free)> context(EVP_MD_CTX_new(), EVP_MD_CTX_free);
  bool is_hashed = context != nullptr && EVP_DigestInit_ex(context.get(), EVP_sha256(), nullptr) == 1;

  std::ifstream file(path, std::ios::binary);
  std::vector<char> block(1U << 20U);
  while (is_hashed && file) {
    file.read(block.data(), std::ssize(block));
    is_hashed = EVP_DigestUpdate(context.get(), block.data(), static_cast<std::size_t>(file.gcount())) == 1;
  }

  std::array<std::uint8_t, 32> digest{};
  if (!is_hashed || !file.eof() || EVP_DigestFinal_ex(context.get(), digest.data(), nullptr) != 1)
    return fail(ErrorCode::io, "cannot compute the SHA-256 digest of " + path);
  return hex_bytes(digest);
}

Result<void> copy_open_file(const ReleaseExecutable& from, const std::filesystem::path& target) {
  PosixDisk disk;
  return copy_file(disk, from.descriptor_path(), target.parent_path(), target.filename());
}

}  // namespace

Result<const ChosenExecutable*> Executables::choose(const Release& release) {
  if (const auto known = chosen_.find(release.genesis.release); known != chosen_.end()) return &known->second;
  if (const ChosenExecutable* const local = LOCKSTEP_TRY(choose_local(release))) return local;

  ChosenExecutable consented{.file = LOCKSTEP_TRY(open_with_consent(release)), .came_with_data = true};
  return &chosen_.emplace(release.genesis.release, std::move(consented)).first->second;
}

bool Executables::is_own(const Release& release) {
  const ChosenExecutable* const local = choose_local(release).value_or(nullptr);
  return local != nullptr && local->is_own;
}

Result<const ChosenExecutable*> Executables::choose_local(const Release& release) {
  if (const auto known = chosen_.find(release.genesis.release); known != chosen_.end())
    return known->second.came_with_data ? nullptr : &known->second;

  std::optional<ReleaseExecutable> file = LOCKSTEP_TRY(find_local(release));
  if (!file) return nullptr;
  const bool is_own = sources_.application != nullptr && file->build() == cluster::own_build();
  return &chosen_.emplace(release.genesis.release, ChosenExecutable{std::move(*file), is_own}).first->second;
}

Result<std::optional<ReleaseExecutable>> Executables::find_local(const Release& release) const {
  const std::uint32_t number = release.genesis.executable_number();
  const bool is_chosen = release.genesis.release == sources_.own_release;
  if (auto named = ReleaseExecutable::find(is_chosen ? "" : sources_.choices.releases, number); !named || *named)
    return named;
  if (sources_.application != nullptr && (is_chosen || release.is_run_by(*sources_.application)))
    return std::optional(LOCKSTEP_TRY(ReleaseExecutable::own()));

  const HistoryFile recorded = LOCKSTEP_TRY(read_history_file(directory_.disk(), directory_.path()));
  auto found = ReleaseExecutable::find(recorded.is_local ? recorded.paths : ExecutablePaths{}, number);
  if (!found) return fail(ErrorCode::incomplete, "lockstep " + found.error().message);
  return *found ? std::move(*found) : find_beside_program(release);
}

std::optional<ReleaseExecutable> Executables::find_beside_program(const Release& release) const {
  const std::filesystem::path program = sources_.choices.program_file;
  const std::size_t dash = program.native().rfind('-');
  if (dash == std::string::npos || !parse_decimal<std::uint32_t>(program.native().substr(dash + 1)))
    return std::nullopt;

  const std::uint32_t number = release.genesis.executable_number();
  const std::string path = fmt::format("{}-{}", program.native().substr(0, dash), number);
  const auto file = ReleaseExecutable::open(path, path);
  if (!file) return std::nullopt;

  const ExecutablePaths beside{.files = {{number, {path, file->build().text()}}}};
  return ReleaseExecutable::find(beside, number).value_or(std::nullopt);
}

std::optional<ReleaseExecutable> Executables::find_at_foreign_path(const Release& release) const {
  const HistoryFile recorded = read_history_file(directory_.disk(), directory_.path()).value_or(HistoryFile{});
  if (recorded.is_local) return std::nullopt;
  return ReleaseExecutable::find(recorded.paths, release.genesis.executable_number()).value_or(std::nullopt);
}

std::string Executables::untrusted_name(const Release& release) const {
  if (std::string carried = sources_.carried.name(release); !carried.empty()) return carried;
  const std::optional<ReleaseExecutable> foreign = find_at_foreign_path(release);
  return foreign ? foreign->path() : "";
}

Result<void> Executables::copy_untrusted(const Release& release, const std::string& target) const {
  if (!sources_.carried.name(release).empty()) return sources_.carried.copy(release, target);

  const std::optional<ReleaseExecutable> foreign = find_at_foreign_path(release);
  if (!foreign) return fail(ErrorCode::incomplete, "its executable has just been removed");
  return copy_open_file(*foreign, target);
}

Result<ReleaseExecutable> Executables::open_with_consent(const Release& release) const {
  const std::string advice =
      fmt::format("pass --releases DIR, where DIR contains NAME-{}", release.genesis.executable_number());
  const std::string name = untrusted_name(release);
  if (name.empty()) return fail(ErrorCode::incomplete, "its executable is missing; " + advice);
  if (!sources_.asks_for_consent)
    return fail(
        ErrorCode::incomplete,
        fmt::format("its executable {} came with the data, and the console runs no such program; {}", name, advice));

  const std::string copy =
      fmt::format("{}/executable-{}", LOCKSTEP_TRY(sources_.private_directory()), release.genesis.release);
  if (!std::filesystem::exists(copy)) LOCKSTEP_TRY(copy_untrusted(release, copy));

  const std::string digest = LOCKSTEP_TRY(sha256_of_file(copy));
  if (!std::ranges::contains(sources_.choices.trusted, digest))
    return fail(ErrorCode::incomplete,
                fmt::format("its executable {} came with the data, and could do anything that you can; {}, or, if you "
                            "know this SHA-256 digest, add --trust {}",
                            name, advice, digest));

  if (::chmod(copy.c_str(), 0700) != 0) return system_failure("change the mode of", copy, errno);
  return ReleaseExecutable::open(copy, name);
}

Result<bool> Executables::copy(const Release& release, const std::string& target) {
  if (const ChosenExecutable* const local = LOCKSTEP_TRY(choose_local(release))) {
    LOCKSTEP_TRY(copy_open_file(local->file, target));
    return true;
  }

  // A path that came with the data could name any program of this host, which the copy would then disclose.
  if (sources_.carried.name(release).empty()) return false;
  LOCKSTEP_TRY(sources_.carried.copy(release, target));
  return true;
}

}  // namespace lockstep
