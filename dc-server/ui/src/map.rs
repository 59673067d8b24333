//! Draws datacenters as cards on a circle, with lines between them; many datacenters as a grid.
//!
//! The same facts are in tables next to the map, for screen readers and narrow screens.

use drills::{
    map::layout::{CARD_HALF, SvgPoint, card_centres, line_between_cards},
    wording::truncated,
};
use maud::{Markup, html};

const LINE_HEIGHT: f64 = 18.0;
const LABEL_HEIGHT: f64 = 15.0;
const TITLE_HEIGHT: f64 = 38.0;

/// Maximum number of cards on a circle. With more, the lines between them overlap.
const CIRCLE_MAX: usize = 6;

/// Maximum number of cards that are readable on a phone.
const SMALL_MAX: usize = 4;

/// Cards side by side in a grid.
const GRID_COLUMNS: usize = 3;

/// Space between the cards of a grid.
const GRID_GAP: f64 = 12.0;

/// Position of a label on an arrow: near the start, away from the label of the opposite arrow.
const ARROW_LABEL: f64 = 0.35;

/// Position of a label on a line through the centre, where such lines cross.
const DIAGONAL_LABEL: f64 = 0.4;

/// Space around the cards.
const MARGIN: f64 = 8.0;

/// Characters per line of a card.
const LINE_LEN_MAX: usize = 21;

/// Half the distance between two lines of opposite directions.
const PARALLEL_OFFSET: f64 = 7.0;

#[derive(Debug, Clone)]
pub(crate) struct Card<'a> {
    pub(crate) name: &'a str,
    /// Determines the colour: the health of the datacenter.
    pub(crate) class: &'a str,
    pub(crate) lines: Vec<String>,
    /// The percentage of a drain.
    pub(crate) progress: Option<u8>,
}

/// A line between two cards, by their positions in the list.
#[derive(Debug, Clone)]
pub(crate) struct Line {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) class: &'static str,
    pub(crate) labels: Vec<String>,
    /// Whether the line is an arrow, next to one in the other direction.
    pub(crate) is_arrow: bool,
}

impl Line {
    /// Returns the two cards, whatever the direction is.
    pub(crate) fn ends(&self) -> (usize, usize) {
        (self.from.min(self.to), self.from.max(self.to))
    }
}

/// Tells whether a map with this number of cards shows lines.
pub(crate) fn has_lines(cards: usize) -> bool {
    cards <= CIRCLE_MAX
}

/// `label` describes the map for screen readers.
pub(crate) fn draw(label: &str, cards: &[Card<'_>], lines: &[Line]) -> Markup {
    let line_count = cards.iter().map(|card| card.lines.len()).max().unwrap_or_default();
    let height = TITLE_HEIGHT + LINE_HEIGHT * line_count as f64 + 8.0;
    let half = SvgPoint { x: CARD_HALF, y: height / 2.0 };
    let centres = if has_lines(cards.len()) {
        card_centres(cards.len())
    } else {
        grid_centres(cards.len(), half)
    };
    let width =
        2.0 * (centres.iter().map(|centre| centre.x.abs()).fold(0.0, f64::max) + half.x + MARGIN);
    // The centre of the circle is not the middle of the cards if their number is odd.
    let (top, bottom) = centres.iter().fold((f64::MAX, f64::MIN), |(top, bottom), centre| {
        (top.min(centre.y - half.y), bottom.max(centre.y + half.y))
    });
    let height = bottom - top + 2.0 * MARGIN;
    let view = format!("{:.0} {:.0} {width:.0} {height:.0}", -width / 2.0, top - MARGIN);
    html! {
        svg.map.large[cards.len() > SMALL_MAX] viewBox=(view) width=(format!("{width:.0}")) role="img" aria-label=(label) {
            defs {
                @for class in ["flow", "cut"] {
                    marker id={ "tip-" (class) } viewBox="0 0 8 8" refX="6" refY="4" markerWidth="4.5" markerHeight="4.5" orient="auto" {
                        path d="M0 0L8 4L0 8z" {}
                    }
                }
            }
            @if has_lines(cards.len()) {
                @for line in lines { (connection(line, &centres, half)) }
            }
            @for (card, centre) in cards.iter().zip(&centres) { (draw_card(card, *centre, half)) }
        }
    }
}

/// Returns the centres of cards in rows, centred around the origin.
fn grid_centres(count: usize, half: SvgPoint) -> Vec<SvgPoint> {
    let across = 2.0 * half.x + GRID_GAP;
    let down = 2.0 * half.y + GRID_GAP;
    let columns = GRID_COLUMNS;
    let rows = count.div_ceil(GRID_COLUMNS);
    let from_middle = |nth: usize, all: usize| nth as f64 - (all - 1) as f64 / 2.0;
    let centre = |nth: usize| SvgPoint {
        x: across * from_middle(nth % columns, columns),
        y: down * from_middle(nth / columns, rows),
    };
    (0..count).map(centre).collect()
}

fn connection(line: &Line, centres: &[SvgPoint], half: SvgPoint) -> Markup {
    let (Some(from), Some(to)) = (centres.get(line.from), centres.get(line.to)) else {
        return html! {};
    };
    let offset = if line.is_arrow { PARALLEL_OFFSET } else { 0.0 };
    let (from, to) = line_between_cards(*from, *to, half, offset);
    let place = |value: f64| format!("{value:.1}");
    let is_level = (from.y - to.y).abs() < 1.0;
    let is_diagonal = centres.len() > 2 && 2 * line.from.abs_diff(line.to) == centres.len();
    let along = match (is_level, line.is_arrow) {
        (false, true) => ARROW_LABEL,
        (false, false) if is_diagonal => DIAGONAL_LABEL,
        _ => 0.5,
    };
    let x = from.x + (to.x - from.x) * along;
    let y = from.y + (to.y - from.y) * along + 4.0;
    // Labels would hide a level line, so they stand above or below it, away from the opposite arrow.
    let step = if to.x > from.x && is_level { -LABEL_HEIGHT } else { LABEL_HEIGHT };
    let y = if is_level { y + step } else { y };
    html! {
        g class=(line.class) {
            line x1=(place(from.x)) y1=(place(from.y)) x2=(place(to.x)) y2=(place(to.y))
                marker-end=[line.is_arrow.then(|| format!("url(#tip-{})", line.class))] {}
            @for (nth, label) in line.labels.iter().enumerate() {
                text.label x=(place(x)) y=(place(y + step * nth as f64)) { (label) }
            }
        }
    }
}

fn draw_card(card: &Card<'_>, centre: SvgPoint, half: SvgPoint) -> Markup {
    let left = centre.x - half.x;
    let top = centre.y - half.y;
    let place = |value: f64| format!("{value:.0}");
    let text = |line: &str| truncated(line, LINE_LEN_MAX);
    let bar = |percent: u8| {
        let length = (2.0 * half.x - 20.0) * f64::from(percent) / 100.0;
        format!("M{:.0} {:.0}h{length:.0}", left + 10.0, centre.y + half.y - 9.0)
    };
    html! {
        g class={ "card " (card.class) } {
            rect x=(place(left)) y=(place(top)) width=(place(2.0 * half.x)) height=(place(2.0 * half.y)) rx="8" {}
            text.name x=(place(left + 10.0)) y=(place(top + 25.0)) { (text(card.name)) }
            @for (nth, line) in card.lines.iter().enumerate() {
                text x=(place(left + 10.0)) y=(place(top + TITLE_HEIGHT + LINE_HEIGHT * nth as f64 + 8.0)) { (text(line)) }
            }
            @if let Some(percent) = card.progress { path.track d=(bar(100)) {} path.progress d=(bar(percent)) {} }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_and_strange_names_stay_in_their_card() {
        let name = "<script>alert(1)</script> and more";
        let card = Card { name, class: "healthy", lines: vec!["ü".repeat(40)], progress: None };
        let line = Line { from: 0, to: 7, class: "", labels: Vec::new(), is_arrow: false };
        let svg = draw("map", &[card], &[line]).into_string();
        assert!(svg.contains("&lt;script&gt;alert(1)&lt;/sc…"), "{svg}");
        assert!(svg.contains(&format!("{}…</text>", "ü".repeat(20))), "{svg}");
        assert!(!svg.contains("<line"), "a line to a card that does not exist");
    }
}
