"""The names of months, weekdays and time zones, as `date` prints them. Sources: glibc's locales and the tz database."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

MONTH_CHARS_MIN: Final = 3
WEEKDAY_CHARS_MIN: Final = 2


@dataclass(frozen=True, slots=True)
class Language:
    """A name may be cut short. A slash separates its spellings."""

    months: str
    weekdays: str  # from Monday

    def month(self, word: str) -> int | None:
        return _number(word, self.months, MONTH_CHARS_MIN)

    def weekday(self, word: str) -> int | None:
        """1 for Monday."""
        return _number(word, self.weekdays, WEEKDAY_CHARS_MIN)


def _number(word: str, names: str, chars_min: int) -> int | None:
    found = [
        number
        for number, name in enumerate(names.split(), 1)
        if any(each == word or (len(word) >= chars_min and each.startswith(word)) for each in name.split("/"))
    ]
    return found[0] if len(found) == 1 else None


LANGUAGES: Final = (
    Language(
        "january february march april may june july august september october november december",
        "monday tuesday wednesday thursday friday saturday sunday",
    ),
    Language(
        "januar/jänner februar märz/mrz april mai juni juli august september oktober november dezember",
        "montag dienstag mittwoch donnerstag freitag samstag sonntag",
    ),
    Language(
        "janvier février mars avril mai juin juillet août septembre octobre novembre décembre",
        "lundi mardi mercredi jeudi vendredi samedi dimanche",
    ),
    Language(
        "enero febrero marzo abril mayo junio julio agosto septiembre octubre noviembre diciembre",
        "lunes martes miércoles jueves viernes sábado domingo",
    ),
    Language(
        "gennaio febbraio marzo aprile maggio giugno luglio agosto settembre ottobre novembre dicembre",
        "lunedì martedì mercoledì giovedì venerdì sabato domenica",
    ),
    Language(
        "janeiro fevereiro março abril maio junho julho agosto setembro outubro novembro dezembro",
        "segunda terça quarta quinta sexta sábado domingo",
    ),
    Language(
        "januari februari maart/mrt april mei juni juli augustus september oktober november december",
        "maandag dinsdag woensdag donderdag vrijdag zaterdag zondag",
    ),
    Language(
        "januari februari mars april maj juni juli augusti september oktober november december",
        "måndag tisdag onsdag torsdag fredag lördag söndag",
    ),
    Language(
        "stycznia lutego marca kwietnia maja czerwca lipca sierpnia września października listopada grudnia",
        "poniedziałek wtorek środa czwartek piątek sobota niedziela",
    ),
    Language(
        "января февраля марта апреля мая/май июня июля августа сентября октября ноября декабря",
        "понедельник/пн вторник среда четверг/чт пятница/пт суббота/сб воскресенье/вс",
    ),
    # Japanese, Chinese and Korean have numbers for months.
    Language("", "月曜日/月 火曜日/火 水曜日/水 木曜日/木 金曜日/金 土曜日/土 日曜日/日"),
    Language("", "星期一 星期二 星期三 星期四 星期五 星期六 星期日"),
    Language("", "월요일/월 화요일/화 수요일/수 목요일/목 금요일/금 토요일/토 일요일/일"),
)

_ZONES: Final = {
    "-11:00": "sst",
    "-10:00": "hst",
    "-09:00": "akst hdt",
    "-08:00": "akdt pst",
    "-07:00": "mst pdt",
    "-06:00": "cst mdt",
    "-05:00": "cdt cst est",
    "-04:00": "ast cdt edt",
    "-03:30": "nst",
    "-03:00": "adt",
    "-02:30": "ndt",
    "+00:00": "gmt ut utc wet z",
    "+01:00": "bst cet ist met mez wat west",
    "+02:00": "cat cest eet ist mest mesz sast",
    "+03:00": "eat eest idt msk",
    "+05:00": "pkt",
    "+05:30": "ist",
    "+07:00": "wib",
    "+08:00": "awst cst hkt pst wita",
    "+09:00": "jst kst wit",
    "+09:30": "acst",
    "+10:00": "aest chst",
    "+10:30": "acdt",
    "+11:00": "aedt",
    "+12:00": "nzst",
    "+13:00": "nzdt",
}


def zone_offsets(abbreviation: str) -> list[str]:
    """The offsets from UTC that an abbreviation in lower case stands for, somewhere in the world."""
    return [offset for offset, names in _ZONES.items() if abbreviation in names.split()]
