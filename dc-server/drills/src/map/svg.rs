//! Draws a topology plan as SVG: datacenters on a circle, with lines between them that are labelled
//! with the link quality.
//!
//! Nothing has to be escaped: names only contain letters, digits, dashes and underscores.

use std::fmt::Write;

use topology::{link::LinkQuality, plan::TopologyPlan};

use super::{
    MapLink, contents,
    layout::{CARD_HALF, SvgPoint, card_centres, extent, line_between_cards},
    links, most_common,
};
use crate::wording::truncated;

const LINE_HEIGHT: f64 = 18.0;
const TITLE_HEIGHT: f64 = 38.0;

/// Characters per line of a card.
const LINE_LEN_MAX: usize = 21;

/// Half the distance between the two lines of a link with different directions.
const PARALLEL_OFFSET: f64 = 7.0;

/// Position of the label on a line that crosses others in the middle.
const LABEL_POSITION: f64 = 0.36;

/// Maximum number of links with their own label; with more, the most common quality is only in the
/// legend.
const LABELS_MAX: usize = 10;

const SVG_HEADER: &str = "\
<style>
  text { font: 13px system-ui, 'DejaVu Sans', sans-serif; fill: #334155 }
  .name { font-weight: 600; font-size: 15px; fill: #0f172a }
  .label { font-size: 12px; text-anchor: middle; stroke: #fff; stroke-width: 5px; stroke-linejoin: round; paint-order: stroke }
  .card { fill: #f8fafc; stroke: #94a3b8 }
  line { stroke: #cbd5e1; stroke-width: 1.5 }
  .slow { stroke: #475569 }
  .cut { stroke: #dc2626; stroke-dasharray: 6 5 }
</style>
<defs>
  <marker id=\"tip\" viewBox=\"0 0 8 8\" refX=\"7\" refY=\"4\" markerWidth=\"7\" markerHeight=\"7\" orient=\"auto\">
    <path d=\"M0 0L8 4L0 8z\" fill=\"#475569\"/>
  </marker>
</defs>
";

/// A line with its label.
struct SvgLine {
    from: SvgPoint,
    to: SvgPoint,
    /// Position of the label, as a fraction of the length.
    label_position: f64,
    quality: LinkQuality,
    one_way: bool,
}

pub fn draw(plan: &TopologyPlan) -> String {
    let cards: Vec<Vec<String>> =
        plan.datacenters.iter().map(|datacenter| contents(plan, datacenter)).collect();
    let line_count = cards.iter().map(Vec::len).max().unwrap_or_default();
    let half_size =
        SvgPoint { x: CARD_HALF, y: (TITLE_HEIGHT + LINE_HEIGHT * line_count as f64 + 8.0) / 2.0 };
    let centres = card_centres(cards.len());
    let links = links(plan);
    let common_quality = most_common(&links);
    let label_count = links.iter().filter(|link| !link.is_unimpaired()).count();
    let in_legend = |quality: LinkQuality| label_count > LABELS_MAX && quality == common_quality;

    let (width, height) = extent(&centres, half_size);
    let legend = (label_count > LABELS_MAX).then(|| format!("Other links: {common_quality}"));
    let legend_height = if legend.is_some() { 30.0 } else { 0.0 };
    let left = -width / 2.0;
    let top = -height / 2.0;
    let full_height = height + legend_height;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"{left:.0} {top:.0} {width:.0} {full_height:.0}\" width=\"{width:.0}\" height=\"{full_height:.0}\">\n{SVG_HEADER}\
         <rect x=\"{left:.0}\" y=\"{top:.0}\" width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n"
    );
    let lines: Vec<SvgLine> = link_lines(&links, &centres, half_size);
    lines.iter().for_each(|line| out += &line_element(line));
    for ((centre, datacenter), text) in centres.iter().zip(&plan.datacenters).zip(&cards) {
        out += &card(*centre, half_size, datacenter.name.as_str(), text);
    }
    for line in lines.iter().filter(|it| !it.quality.is_unimpaired() && !in_legend(it.quality)) {
        out += &label(line);
    }
    if let Some(legend) = legend {
        let y = height / 2.0 + 8.0;
        let _ = writeln!(out, "<text x=\"0\" y=\"{y:.0}\" class=\"label\">{legend}</text>");
    }
    out + "</svg>\n"
}

/// Returns one line per link, or two if its directions differ.
fn link_lines(links: &[MapLink<'_>], centres: &[SvgPoint], half_size: SvgPoint) -> Vec<SvgLine> {
    let count = centres.len();
    let pairs = (0..count).flat_map(|one| (one + 1..count).map(move |other| (one, other)));
    let lines = pairs.zip(links).flat_map(|((one, other), link)| {
        let from = centres[one];
        let to = centres[other];
        let are_neighbours = other - one == 1 || other - one == count - 1;
        let label_position = if are_neighbours { 0.5 } else { LABEL_POSITION };
        if link.forward == link.backward {
            let (from, to) = line_between_cards(from, to, half_size, 0.0);
            let quality = link.forward;
            return vec![SvgLine { from, to, label_position, quality, one_way: false }];
        }
        let one_way = |from, to, quality| {
            let (from, to) = line_between_cards(from, to, half_size, PARALLEL_OFFSET);
            SvgLine { from, to, label_position: LABEL_POSITION, quality, one_way: true }
        };
        vec![one_way(from, to, link.forward), one_way(to, from, link.backward)]
    });
    lines.collect()
}

fn line_element(line: &SvgLine) -> String {
    let SvgLine { from, to, quality, one_way, .. } = line;
    let class = match quality {
        quality if quality.cut => " class=\"cut\"",
        quality if quality.is_unimpaired() => "",
        _ => " class=\"slow\"",
    };
    let tip = if *one_way { " marker-end=\"url(#tip)\"" } else { "" };
    format!(
        "<line x1=\"{:.1}\" y1=\"{:.1}\" x2=\"{:.1}\" y2=\"{:.1}\"{class}{tip}/>\n",
        from.x, from.y, to.x, to.y
    )
}

/// Writes the link quality next to its line, one property per line.
fn label(line: &SvgLine) -> String {
    let SvgLine { from, to, label_position, quality, .. } = line;
    let x = from.x + (to.x - from.x) * label_position;
    let y = from.y + (to.y - from.y) * label_position;
    let text = quality.to_string();
    let parts: Vec<&str> = text.split(", ").collect();
    let top = y + 4.0 - 7.0 * (parts.len() - 1) as f64;
    let spans = parts.iter().enumerate().map(|(nth, part)| {
        format!("<tspan x=\"{x:.0}\" y=\"{:.0}\">{part}</tspan>", top + 14.0 * nth as f64)
    });
    format!("<text class=\"label\">{}</text>\n", spans.collect::<String>())
}

fn card(centre: SvgPoint, half_size: SvgPoint, name: &str, lines: &[String]) -> String {
    let left = centre.x - half_size.x;
    let top = centre.y - half_size.y;
    let text_x = left + 14.0;
    let mut out = format!(
        "<rect x=\"{left:.0}\" y=\"{top:.0}\" width=\"{:.0}\" height=\"{:.0}\" rx=\"8\" class=\"card\"/>\n\
         <text x=\"{text_x:.0}\" y=\"{:.0}\" class=\"name\">{}</text>\n",
        2.0 * half_size.x,
        2.0 * half_size.y,
        top + 25.0,
        truncated(name, LINE_LEN_MAX - 3),
    );
    for (nth, text) in lines.iter().enumerate() {
        let y = top + TITLE_HEIGHT + LINE_HEIGHT * nth as f64 + 8.0;
        let text = truncated(text, LINE_LEN_MAX);
        let _ = writeln!(out, "<text x=\"{text_x:.0}\" y=\"{y:.0}\">{text}</text>");
    }
    out
}
