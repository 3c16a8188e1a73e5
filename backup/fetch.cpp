// SPDX-License-Identifier: Apache-2.0
#include "backup/fetch.hpp"

#include <cstdlib>
#include <list>
#include <sstream>

#include "base/temporary_directory.hpp"
#include "base/text.hpp"

namespace lockstep {
namespace {

/// Has two lines for each copy: the location of the backup, and the path of the copy.
constexpr const char* copies_variable = "LOCKSTEP_BACKUP_COPIES";

std::string copies_text() {
  const char* const text = std::getenv(copies_variable);
  return text != nullptr ? text : "";
}

std::vector<std::pair<std::string, std::string>> backup_copies() {
  std::vector<std::pair<std::string, std::string>> copies;
  std::istringstream lines(copies_text());
  for (std::string location, copy; std::getline(lines, location) && std::getline(lines, copy) && !copy.empty();)
    copies.emplace_back(location, copy);
  return copies;
}

}  // namespace

BackupPart BackupPart::of(const std::string& range, const std::string& since, const std::string& until) {
  if (range.empty()) return {since.empty() ? "start" : since, until};
  const std::size_t dots = range.find("..");
  return {range.substr(0, dots), dots == std::string::npos ? range : range.substr(dots + 2)};
}

BackupPart BackupPart::state_at(const std::string& position) {
  // A snapshot at that very sequence number will do.
  const auto seq = parse_decimal<std::uint64_t>(position);
  return {seq && *seq < UINT64_MAX ? std::to_string(*seq + 1) : position, position};
}

Result<void> fetch_if_backup(std::string& data, const BackupPart& part, Backup::OnProgress on_progress) {
  static std::list<TemporaryDirectory> directories;
  for (const auto& [location, copy] : backup_copies())
    if (data == location) data = copy;
  if (!Backup::is_at(data)) return {};
  const std::string& scratch =
      directories.emplace_back(LOCKSTEP_TRY(TemporaryDirectory::create("lockstep-backup"))).path();
  const auto store = BackupStore::at(data);
  auto backup = LOCKSTEP_TRY(Backup::open(*store, scratch + "/objects", std::move(on_progress)));
  const auto point = [&](const std::string& text) { return HistoryPoint::parse(text, backup.end().seq); };
  LOCKSTEP_TRY(backup.extract({point(part.from), point(part.to), part.needs_state}, scratch + "/data"));
  register_backup_copy(data, scratch + "/data");
  data = scratch + "/data";
  return {};
}

void register_backup_copy(const std::string& location, const std::string& copy) {
  ::setenv(copies_variable, (copies_text() + location + '\n' + copy + '\n').c_str(), 1);
}

std::string with_backup_locations(std::string text) {
  for (const auto& [location, copy] : backup_copies())
    for (std::size_t at = 0; (at = text.find(copy, at)) != std::string::npos; at += location.size())
      text.replace(at, copy.size(), location);
  return text;
}

}  // namespace lockstep
