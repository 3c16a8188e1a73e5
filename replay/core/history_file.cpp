// SPDX-License-Identifier: Apache-2.0
#include "replay/core/history_file.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <openssl/sha.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <filesystem>
#include <fstream>
#include <nlohmann/json.hpp>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "cluster/transport/build_id.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/disk/replace_file.hpp"
#include "replay/core/position.hpp"
#include "replay/core/releases.hpp"

namespace lockstep {
namespace {

constexpr std::string_view history_file_schema = "lockstep.history/1";
constexpr std::uint64_t max_history_file_bytes = 64U << 20U;

nlohmann::json paths_json(const ExecutablePaths& paths) {
  nlohmann::json files = nlohmann::json::array();
  for (const auto& [number, file] : paths.files)
    files.push_back({{"release", number}, {"path", file.path}, {"build", file.build}});
  return {{"releases", paths.releases}, {"files", std::move(files)}};
}

/// Returns a digest that binds `paths` to this host and directory, or "" if the file system has no birth times.
std::string proof_of_origin(const std::string& directory, const ExecutablePaths& paths) {
  struct statx found{};
  if (::statx(AT_FDCWD, directory.c_str(), 0, STATX_INO | STATX_BTIME, &found) != 0) return "";
  if ((found.stx_mask & STATX_BTIME) == 0) return "";

  std::string machine;
  std::ifstream("/etc/machine-id") >> machine;
  const std::string input = fmt::format("{} {} {}.{} {}", machine, found.stx_ino, found.stx_btime.tv_sec,
                                        found.stx_btime.tv_nsec, json_text(paths_json(paths)));

  std::array<std::uint8_t, SHA256_DIGEST_LENGTH> digest{};
  SHA256(reinterpret_cast<const unsigned char*>(input.data()), input.size(), digest.data());
  return hex_bytes(digest);
}

/// Another user of this host can compute the proof, so only the owner of the directory may have written the file.
bool is_protected_from_others(const std::string& directory) {
  return std::ranges::all_of(std::array{directory + "/.", directory + "/" + history_file_name}, [](const auto& path) {
    struct stat found{};
    if (::lstat(path.c_str(), &found) != 0 || S_ISLNK(found.st_mode)) return false;
    return (found.st_uid == 0 || found.st_uid == ::geteuid()) && (found.st_mode & S_IWOTH) == 0;
  });
}

/// Throws nlohmann::json::exception if a field is missing or has another type.
HistoryFile decode_history_file(const nlohmann::json& in) {
  const auto text_of = [](const nlohmann::json& value) { return escape_controls(value.get<std::string>()); };

  HistoryFile content;
  for (const nlohmann::json& each : in.at("breaks")) {
    KnownBreak& known = content.breaks.emplace_back(each.get<HistoryBreak>(), each.value("fence", false));
    for (const nlohmann::json& told : each.at("told"))
      known.told[told.at("seq").get<std::uint64_t>()] = text_of(told.at("reply"));
  }
  for (const nlohmann::json& each : in.at("gaps"))
    content.gaps.emplace_back(each.at("first_seq").get<std::uint64_t>(), each.at("last_seq").get<std::uint64_t>(),
                              text_of(each.at("reason")));

  const nlohmann::json& paths = in.at("executables");
  content.paths.releases = text_of(paths.at("releases"));
  for (const nlohmann::json& each : paths.at("files"))
    content.paths.files[each.at("release").get<std::uint32_t>()] = {text_of(each.at("path")),
                                                                    text_of(each.at("build"))};
  return content;
}

}  // namespace

std::string KnownBreak::text() const {
  return (is_fence ? "this member has diverged: " : "the history has a break: ") + range.text();
}

void to_json(nlohmann::json& out, const KnownBreak& known) {
  out = known.range;
  out["text"] = known.text();
  if (known.is_fence) out["fence"] = true;

  out["told"] = nlohmann::json::array();
  for (const auto& [seq, reply] : known.told) out["told"].push_back({{"seq", seq}, {"reply", reply}});
}

std::string LeftOut::text() const {
  if (first_seq == last_seq) return fmt::format("seq {} was left out, because {}", first_seq, reason);
  return fmt::format("seq {} to {} were left out, because {}", first_seq, last_seq, reason);
}

void to_json(nlohmann::json& out, const LeftOut& left_out) {
  out = {{"first_seq", left_out.first_seq}, {"last_seq", left_out.last_seq}, {"reason", left_out.reason}};
}

Result<HistoryFile> read_history_file(Disk& disk, const std::string& directory) {
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  if (!std::ranges::contains(names, history_file_name)) return HistoryFile{};

  const std::string path = directory + "/" + history_file_name;
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  std::string text(std::min(LOCKSTEP_TRY(disk.size(file.id())), max_history_file_bytes), '\0');
  LOCKSTEP_TRY(disk.read(file.id(), 0, std::as_writable_bytes(std::span(text))));

  try {
    const nlohmann::json in = parse_json(text);
    if (in.at("schema").get<std::string>() != history_file_schema)
      return fail(ErrorCode::incompatible, path + " has an unknown format; use the version that wrote it");

    HistoryFile content = decode_history_file(in);
    const std::string proof = proof_of_origin(directory, content.paths);
    content.is_local = !proof.empty() && in.value("origin", "") == proof && is_protected_from_others(directory);
    return content;
  } catch (const nlohmann::json::exception&) {
    return fail(ErrorCode::corrupt, path +
                                        " is corrupt; copy it again, or remove it to continue without its list of "
                                        "breaks and executables");
  }
}

Result<void> write_history_file(Disk& disk, const std::string& directory, const HistoryFile& content) {
  const ExecutablePaths paths = content.is_local ? content.paths : ExecutablePaths{};
  const std::string text = json_text({{"schema", history_file_schema},
                                      {"breaks", content.breaks},
                                      {"gaps", content.gaps},
                                      {"executables", paths_json(paths)},
                                      {"origin", proof_of_origin(directory, paths)}}) +
                           '\n';
  return replace_file(disk, directory, history_file_name, std::as_bytes(std::span(text)));
}

void record_own_executable(const std::string& directory, std::uint64_t application, const std::string& releases) {
  const auto warn = [](const Error& error) {
    log(LogLevel::warning, "node", "cannot record the path of this executable, so a replay may need --releases: {}",
        error.message);
  };
  PosixDisk disk;
  const std::optional<Genesis> genesis = newest_genesis(disk, directory);

  const Result<HistoryFile> stored = read_history_file(disk, directory);
  if (!stored && stored.error().code != ErrorCode::corrupt) return warn(stored.error());

  HistoryFile content = stored.value_or(HistoryFile{});
  if (!content.is_local) content.paths = {};
  const ExecutablePaths before = content.paths;

  std::error_code error;
  if (!releases.empty()) content.paths.releases = std::filesystem::absolute(releases, error);
  const std::string own = std::filesystem::read_symlink("/proc/self/exe", error);
  if (genesis && genesis->application == application && !error)
    content.paths.files[genesis->executable_number()] = {own, cluster::own_build().text()};
  if (content.paths == before) return;

  content.is_local = true;
  if (const auto written = write_history_file(disk, directory, content); !written) warn(written.error());
}

}  // namespace lockstep
